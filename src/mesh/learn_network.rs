//! Asks coordinators for the name of their network, for a worker that was not told it.

use std::time::Duration;

use ciro_base::clock;
use futures::StreamExt as _;
use libp2p::identify;
use libp2p::swarm::SwarmEvent;
use tokio::time::interval;

use super::behaviour::{BehaviourEvent, network_name};
use super::handle::event_loop_of;
use super::{Error, Identity, Options};

/// No network has this name: node and worker would refuse it.
const UNNAMED: &str = "_";

/// How often lost or refused peers are dialled again.
const TICK: Duration = Duration::from_millis(250);

/// Connects to the persistent peers of `options` until one of them says which network it is of.
///
/// # Errors
///
/// An address that can not be used.
pub async fn learn_network(identity: &Identity, options: Options) -> Result<String, Error> {
    let mut event_loop = event_loop_of(identity, &Options { network: UNNAMED.to_owned(), ..options })?;
    let mut tick = interval(TICK);
    loop {
        tokio::select! {
            event = event_loop.swarm.select_next_some() => match said(&event) {
                Some(name) => return Ok(name.to_owned()),
                None => event_loop.on_event(event),
            },
            _ = tick.tick() => event_loop.on_tick(clock::instant()),
        }
    }
}

fn said(event: &SwarmEvent<BehaviourEvent>) -> Option<&str> {
    match event {
        SwarmEvent::Behaviour(BehaviourEvent::Identify(identify::Event::Received { info, .. })) => {
            network_name(&info.protocol_version)
        }
        _ => None,
    }
}
