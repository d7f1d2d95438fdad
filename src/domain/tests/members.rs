//! Tests of the membership.

use std::collections::{BTreeMap, BTreeSet};

use crate::membership::{
    CurrentRole, DesiredRole, INVITATIONS_MAX, MEMBERS_MAX, Members, MembershipCommand, MembershipError, Move, Secret,
    Token,
};
use crate::{Digest, NodeId, PeerId, Timestamp};

const NOW: Timestamp = Timestamp(1_000);

fn id(n: u8) -> NodeId {
    PeerId([n; 32])
}

fn address(n: u8) -> String {
    format!("/ip4/10.0.0.{n}/tcp/4001/p2p/{}", id(n))
}

fn ids(of: &[u8]) -> BTreeSet<NodeId> {
    of.iter().map(|n| id(*n)).collect()
}

fn set_raft_members(members: &mut Members, configs: &[&[u8]], nodes: &[u8]) {
    let configs: Vec<_> = configs.iter().map(|voters| ids(voters)).collect();
    let nodes: BTreeMap<_, _> = nodes.iter().map(|n| (id(*n), address(*n))).collect();
    members.set_raft_members(&configs, &nodes, NOW);
}

fn cluster(voters: &[u8]) -> Members {
    let mut members = Members::default();
    set_raft_members(&mut members, &[voters], voters);
    members
}

fn invite(members: &mut Members, n: u8, ttl_ms: u64) -> Digest {
    let id = Secret([n; 32]).id();
    members.act(&MembershipCommand::Invite { id, voter: true, ttl_ms }, NOW).unwrap();
    id
}

fn redeem(
    members: &mut Members,
    id: Digest,
    n: u8,
    incarnation: u128,
    now: Timestamp,
) -> Result<bool, MembershipError> {
    members.act(&MembershipCommand::Redeem { id, node: self::id(n), incarnation, address: address(n) }, now)
}

#[test]
fn an_invitation_admits_one_node_repeatedly() {
    let mut members = cluster(&[1, 2, 3]);
    let token = invite(&mut members, 7, 1_000);
    assert_eq!(redeem(&mut members, Digest::of(b"forged"), 4, 44, NOW), Err(MembershipError::UnknownInvitation));
    assert_eq!(redeem(&mut members, token, 4, 44, Timestamp(2_001)), Err(MembershipError::Expired));
    assert_eq!(redeem(&mut members, token, 4, 44, NOW), Ok(true));
    assert_eq!(redeem(&mut members, token, 4, 44, Timestamp(9_999)), Ok(false), "the first answer was lost");
    assert_eq!(redeem(&mut members, token, 4, 45, NOW), Err(MembershipError::OtherStore(id(4))));
    assert_eq!(redeem(&mut members, token, 5, 55, NOW), Err(MembershipError::Used));
    assert_eq!(members.act(&MembershipCommand::Revoke { id: token }, NOW), Err(MembershipError::Used));
}

#[test]
fn a_joining_node_is_a_learner_until_it_is_ready_to_vote() {
    let mut members = cluster(&[1, 2, 3]);
    let token = invite(&mut members, 7, 1_000);
    redeem(&mut members, token, 4, 44, NOW).unwrap();
    let next = members.next_move(id(1), |_| true);
    assert_eq!(next, Some(Move::Admit { node: id(4), address: address(4) }));
    set_raft_members(&mut members, &[&[1, 2, 3]], &[1, 2, 3, 4]);
    assert_eq!(members.next_move(id(1), |_| false), None);
    assert_eq!(members.next_move(id(1), |_| true), Some(Move::SetVoters(ids(&[1, 2, 3, 4]))));
    // A leader died during the change.
    set_raft_members(&mut members, &[&[1, 2, 3], &[1, 2, 3, 4]], &[1, 2, 3, 4]);
    assert!(members.in_flight().is_some() && !members.is_stable(id(4)));
    assert_eq!(members.next_move(id(2), |_| false), Some(Move::SetVoters(ids(&[1, 2, 3, 4]))));
    set_raft_members(&mut members, &[&[1, 2, 3, 4]], &[1, 2, 3, 4]);
    assert_eq!((members.in_flight(), members.next_move(id(2), |_| true)), (None, None));
}

#[test]
fn a_removed_voter_becomes_a_learner_first_and_a_leader_hands_over() {
    let mut members = cluster(&[1, 2, 3]);
    members.act(&MembershipCommand::Remove { node: id(3) }, NOW).unwrap();
    assert_eq!(members.next_move(id(3), |_| true), Some(Move::HandOver));
    assert_eq!(members.next_move(id(1), |_| true), Some(Move::SetVoters(ids(&[1, 2]))));
    set_raft_members(&mut members, &[&[1, 2, 3], &[1, 2]], &[1, 2, 3]);
    assert_eq!(members.next_move(id(3), |_| true), Some(Move::HandOver));
    set_raft_members(&mut members, &[&[1, 2]], &[1, 2, 3]);
    assert_eq!(members.next_move(id(1), |_| true), Some(Move::Drop(id(3))));
    set_raft_members(&mut members, &[&[1, 2]], &[1, 2]);
    assert_eq!(members.next_move(id(1), |_| true), None);
    assert_eq!(
        members.known(id(3)).map(|known| known.desired_role),
        Some(DesiredRole::Gone),
        "the removed node is remembered"
    );
}

#[test]
fn only_one_change_is_in_progress_and_a_refusal_names_it() {
    let mut members = cluster(&[1, 2, 3]);
    members.act(&MembershipCommand::Add { node: id(4), address: address(4), voter: true }, NOW).unwrap();
    let denied = members.act(&MembershipCommand::Remove { node: id(3) }, NOW).unwrap_err();
    assert_eq!(denied.to_string(), format!("a change is under way: admitting, as a voter, {}", id(4)));
    assert_eq!(members.next_move(id(1), |_| true), None, "no member has connected to the node");
    members.act(&MembershipCommand::Remove { node: id(4) }, NOW).unwrap();
    assert_eq!(members.in_flight(), None, "removing the node ends the change");
    members.act(&MembershipCommand::Remove { node: id(3) }, NOW).unwrap();
}

#[test]
fn the_last_voter_stays() {
    let mut members = cluster(&[1]);
    assert_eq!(members.act(&MembershipCommand::Remove { node: id(1) }, NOW), Err(MembershipError::LastVoter(id(1))));
    assert_eq!(
        members.act(&MembershipCommand::SetVoter { node: id(1), voter: false }, NOW),
        Err(MembershipError::LastVoter(id(1)))
    );
}

#[test]
fn a_node_that_left_the_raft_membership_is_not_added_again() {
    // An operator rebuilt the cluster from one surviving node.
    let mut members = cluster(&[1, 2, 3]);
    set_raft_members(&mut members, &[&[1]], &[1]);
    assert_eq!((members.in_flight(), members.next_move(id(1), |_| true)), (None, None));
    members.act(&MembershipCommand::Met { node: id(2), incarnation: 22 }, NOW).unwrap();
    let token = invite(&mut members, 7, 1_000);
    assert_eq!(
        redeem(&mut members, token, 2, 23, NOW),
        Err(MembershipError::OtherStore(id(2))),
        "the node lost its data"
    );
    assert_eq!(redeem(&mut members, token, 2, 22, NOW), Ok(true), "a node with its old data may return");
}

#[test]
fn a_dead_voter_is_replaced_by_its_stand_in_in_one_change() {
    let mut members = cluster(&[1, 2, 3]);
    set_raft_members(&mut members, &[&[1, 2, 3]], &[1, 2, 3, 4]);
    assert_eq!(members.known(id(4)).and_then(|known| known.current_role), Some(CurrentRole::Learner));
    assert_eq!(members.replacement(|node| node == id(2), |_| false), None);
    assert_eq!(members.replacement(|node| node != id(1), |_| true), None, "there is no majority for the change");
    assert_eq!(members.replacement(|node| node == id(2), |_| true), Some((id(2), id(4))));
    members.act(&MembershipCommand::Replace { dead: id(2), by: id(4) }, NOW).unwrap();
    assert_eq!(members.next_move(id(1), |_| false), None, "the old voter stays until its replacement is ready");
    assert_eq!(members.next_move(id(1), |_| true), Some(Move::SetVoters(ids(&[1, 3, 4]))));
}

#[test]
fn a_replacement_without_its_stand_in_can_be_ended() {
    let stuck = || {
        let mut members = cluster(&[1, 2, 3]);
        set_raft_members(&mut members, &[&[1, 2, 3]], &[1, 2, 3, 4, 5]);
        members.act(&MembershipCommand::Replace { dead: id(2), by: id(4) }, NOW).unwrap();
        assert_eq!(members.next_move(id(1), |_| false), None);
        assert!(matches!(
            members.act(&MembershipCommand::Remove { node: id(5) }, NOW),
            Err(MembershipError::InFlight { .. })
        ));
        members
    };
    let desired_role = |members: &Members, n| members.known(id(n)).unwrap().desired_role;
    let after = |act: MembershipCommand| {
        let mut members = stuck();
        assert_eq!(members.act(&act, NOW), Ok(true), "{act:?}");
        members
    };

    for undone in [
        MembershipCommand::SetVoter { node: id(4), voter: false },
        MembershipCommand::SetVoter { node: id(2), voter: true },
    ] {
        let mut members = after(undone);
        assert_eq!((desired_role(&members, 2), desired_role(&members, 4)), (DesiredRole::Voter, DesiredRole::Learner));
        assert_eq!(members.in_flight(), None);
        assert_eq!(
            members.act(&MembershipCommand::Replace { dead: id(2), by: id(5) }, NOW),
            Ok(true),
            "another replacement is possible"
        );
    }

    let members = after(MembershipCommand::Remove { node: id(4) });
    assert_eq!(
        (desired_role(&members, 2), members.next_move(id(1), |_| false)),
        (DesiredRole::Voter, Some(Move::Drop(id(4))))
    );

    let members = after(MembershipCommand::Remove { node: id(2) });
    assert_eq!(desired_role(&members, 4), DesiredRole::Learner);
    assert_eq!(members.next_move(id(1), |_| false), Some(Move::SetVoters(ids(&[1, 3]))));

    // Once Raft has begun the change, it must be completed.
    let mut members = stuck();
    set_raft_members(&mut members, &[&[1, 2, 3], &[1, 3, 4]], &[1, 2, 3, 4, 5]);
    assert!(matches!(
        members.act(&MembershipCommand::Remove { node: id(4) }, NOW),
        Err(MembershipError::InFlight { .. })
    ));
}

#[test]
fn a_pending_removal_can_be_cancelled() {
    let mut members = cluster(&[1, 2, 3]);
    members.act(&MembershipCommand::Remove { node: id(3) }, NOW).unwrap();
    assert_eq!(
        members.act(&MembershipCommand::SetVoter { node: id(3), voter: false }, NOW),
        Err(MembershipError::NotAMember(id(3)))
    );
    assert_eq!(members.act(&MembershipCommand::SetVoter { node: id(3), voter: true }, NOW), Ok(true));
    assert_eq!((members.in_flight(), members.next_move(id(1), |_| true)), (None, None));

    members.act(&MembershipCommand::Remove { node: id(3) }, NOW).unwrap();
    set_raft_members(&mut members, &[&[1, 2]], &[1, 2, 3]);
    assert_eq!(
        members.act(&MembershipCommand::SetVoter { node: id(3), voter: true }, NOW),
        Ok(true),
        "the node is already a learner"
    );
    assert_eq!(members.next_move(id(1), |_| true), Some(Move::SetVoters(ids(&[1, 2, 3]))));

    members.act(&MembershipCommand::Remove { node: id(3) }, NOW).unwrap();
    set_raft_members(&mut members, &[&[1, 2]], &[1, 2]);
    assert_eq!(
        members.act(&MembershipCommand::SetVoter { node: id(3), voter: true }, NOW),
        Err(MembershipError::NotAMember(id(3)))
    );
}

#[test]
fn members_and_invitations_are_bounded() {
    let mut members = cluster(&[1]);
    for n in 2..=u8::try_from(MEMBERS_MAX).unwrap() {
        set_raft_members(&mut members, &[&[1]], &(1..=n).collect::<Vec<u8>>());
    }
    let act = MembershipCommand::Add { node: id(200), address: address(200), voter: false };
    assert_eq!(members.act(&act, NOW), Err(MembershipError::Full { limit: MEMBERS_MAX as u64 }));
    for n in 0..INVITATIONS_MAX {
        let id = Digest::of(&n.to_be_bytes());
        members.act(&MembershipCommand::Invite { id, voter: true, ttl_ms: 10 }, NOW).unwrap();
    }
    let one_more = MembershipCommand::Invite { id: Digest::of(b"one more"), voter: true, ttl_ms: 10 };
    let full = MembershipError::InvitationsFull { limit: INVITATIONS_MAX as u64 };
    assert_eq!(members.act(&one_more, NOW), Err(full));
    assert_eq!(members.act(&one_more, Timestamp(2_000)), Ok(true), "expired invitations are removed");
    assert_eq!(members.invitations().count(), INVITATIONS_MAX);
}

#[test]
fn a_token_is_parsed_and_typing_errors_are_detected() {
    let token = Token::new(Secret([7; 32]), [address(1), address(2)]);
    let text = token.to_string();
    assert_eq!(text.parse(), Ok(token.clone()));
    assert!(!format!("{token:?}").contains(&text[8..20]), "the secret is not in logs");
    for wrong in [&text[1..], &text[..text.len() - 1], "", "ciro1", "ciro10OIl", &text.replacen('a', "b", 1)] {
        assert!(wrong == text || wrong.parse::<Token>().is_err(), "{wrong}");
    }
    assert!(format!("ciro1{}", "z".repeat(100_000)).parse::<Token>().is_err());
}
