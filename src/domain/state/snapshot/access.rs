//! The sections of a snapshot with tokens, admitted workers, the audit, tickets, the limits of shares and refused keys.

use std::io::{Read, Write};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::stream::{Reader, Writer};
use super::{Error, Section, damaged};
use crate::access::{
    ADMITTED_MAX, AUDIT_MAX, Access, AuditEntry, Policy, REFUSED_KEYS_MAX, RefusedKeys, TICKETS_MAX, TOKENS_MAX, Token,
};
use crate::basics::ids::WorkerId;
use crate::journal::kafka::Epochs;
use crate::market::shares::ShareRules;
use crate::state::State;

/// The fields that [`crate::basics::feature_level::ACCESS`] adds to the head.
#[derive(Serialize, Deserialize)]
struct AccessHead {
    policy: Policy,
    epochs: Epochs,
    tokens: u64,
    admitted: u64,
    audit: u64,
}

impl State {
    pub(super) fn write_access<W: Write>(&self, writer: &mut Writer<'_, W>) -> Result<(), Error> {
        let access = &self.access;
        let count = |items: usize| u64::try_from(items).unwrap_or(u64::MAX);
        let head = AccessHead {
            policy: access.policy.clone(),
            epochs: self.kafka.epochs.clone(),
            tokens: count(access.tokens.len()),
            admitted: count(access.admitted.len()),
            audit: count(access.audit.len()),
        };
        writer.section(Section::Access, std::iter::once((0u8, head)))?;
        writer.section(Section::Tokens, access.tokens())?;
        writer.section(Section::Admitted, access.admitted())?;
        writer.section(Section::Audit, access.audit_after(None))
    }
}

pub(super) fn read_access<R: Read>(reader: &mut Reader<'_, R>) -> Result<(Access, Epochs), Error> {
    let head = reader.map(Section::Access, 1, |head: (u8, Arc<AccessHead>)| head)?;
    let head = head.get(&0).ok_or_else(|| damaged("the head of access is missing"))?;
    let access = Access {
        clients: Default::default(),
        tickets: Default::default(),
        shares: Default::default(),
        refused_keys: Default::default(),
        policy: head.policy.clone(),
        tokens: reader.map(Section::Tokens, head.tokens, |token: Arc<Token>| (token.id, token))?,
        admitted: reader.map(Section::Admitted, head.admitted, |worker: WorkerId| (worker, ()))?,
        audit: reader.map(Section::Audit, head.audit, |entry: Arc<AuditEntry>| (entry.number, entry))?,
    };
    if access.tokens.len() > TOKENS_MAX || access.audit.len() > AUDIT_MAX || access.admitted.len() > ADMITTED_MAX {
        return Err(damaged("access is beyond its limits"));
    }
    Ok((access, head.epochs.clone()))
}

pub(super) fn write_tickets<W: Write>(access: &Access, writer: &mut Writer<'_, W>) -> Result<(), Error> {
    writer.section(Section::TicketCount, std::iter::once((0u8, access.tickets.len() as u64)))?;
    writer.section(Section::Tickets, access.tickets.iter())
}

pub(super) fn read_tickets<R: Read>(reader: &mut Reader<'_, R>, access: Access) -> Result<Access, Error> {
    let count = reader.map(Section::TicketCount, 1, |count: (u8, u64)| count)?;
    let count = count.get(&0).filter(|count| **count <= TICKETS_MAX as u64);
    let count = *count.ok_or_else(|| damaged("the number of tickets is missing or too high"))?;
    Ok(Access { tickets: reader.map(Section::Tickets, count, |entry| entry)?, ..access })
}

pub(super) fn write_shares<W: Write>(access: &Access, writer: &mut Writer<'_, W>) -> Result<(), Error> {
    writer.section(Section::ShareRules, std::iter::once((0u8, &access.shares)))
}

pub(super) fn read_shares<R: Read>(reader: &mut Reader<'_, R>) -> Result<Arc<ShareRules>, Error> {
    let rules = reader.map(Section::ShareRules, 1, |rules: (u8, Arc<ShareRules>)| rules)?;
    rules.get(&0).cloned().ok_or_else(|| damaged("the limits of shares are missing"))
}

pub(super) fn write_refused_keys<W: Write>(keys: &RefusedKeys, writer: &mut Writer<'_, W>) -> Result<(), Error> {
    writer.section(Section::RefusedKeyCount, std::iter::once((0u8, keys.0.len() as u64)))?;
    writer.section(Section::RefusedKeys, keys.0.iter())
}

pub(super) fn read_refused_keys<R: Read>(reader: &mut Reader<'_, R>) -> Result<RefusedKeys, Error> {
    let count = reader.map(Section::RefusedKeyCount, 1, |count: (u8, u64)| count)?;
    let count = count.get(&0).filter(|count| **count < REFUSED_KEYS_MAX as u64);
    let count = *count.ok_or_else(|| damaged("the number of refused keys is missing or too high"))?;
    reader.map(Section::RefusedKeys, count, |entry| entry).map(RefusedKeys)
}
