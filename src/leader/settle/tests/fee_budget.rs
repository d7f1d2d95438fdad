//! Alarms about missing money or an unusable chain say what to do.

use ciro_chain::testing::revert_code;
use ciro_chain::{Account, Contract, ContractVersion, Token};
use ciro_domain::basics::felt::Felt;

use super::*;

const ROOMY: FeeBudget = FeeBudget { balance: None, max_fee: None, max_spend_per_hour: None, spent: 0, reserved: 0 };

/// A transaction with these costs at most 1 000.
const BOUNDS: Bounds =
    Bounds { l1_gas: 0, l1_gas_price: 0, l2_gas: 90, l2_gas_price: 9, l1_data_gas: 10, l1_data_gas_price: 10, tip: 1 };

fn amount(low: u128) -> U256 {
    U256 { high: 0, low }
}

#[test]
fn what_can_be_paid_for() {
    let exact = Some(amount(1_000));
    let rows = [
        (ROOMY, Ok(())),
        (FeeBudget { max_fee: Some(1_000), balance: exact, max_spend_per_hour: Some(1_000), ..ROOMY }, Ok(())),
        (FeeBudget { max_fee: Some(999), ..ROOMY }, Err(Shortage::Fee { most: 1_000, limit: 999 })),
        (
            FeeBudget { balance: Some(amount(999)), ..ROOMY },
            Err(Shortage::Balance { most: 1_000, balance: amount(999) }),
        ),
        (
            FeeBudget { balance: exact, reserved: 1, ..ROOMY },
            Err(Shortage::Balance { most: 1_001, balance: amount(1_000) }),
        ),
        (FeeBudget { balance: Some(U256 { high: 1, low: 0 }), ..ROOMY }, Ok(())),
        (
            FeeBudget { max_spend_per_hour: Some(1_500), spent: 300, reserved: 201, ..ROOMY },
            Err(Shortage::Hour { most: 1_000, spent: 501, limit: 1_500 }),
        ),
        (FeeBudget { max_spend_per_hour: Some(1_500), spent: 300, reserved: 200, ..ROOMY }, Ok(())),
        (FeeBudget { spent: u128::MAX, reserved: u128::MAX, ..ROOMY }, Ok(())),
    ];
    for (fee_budget, verdict) in rows {
        assert_eq!(fee_budget.check(&BOUNDS), verdict, "{fee_budget:?}");
        if let Err(short) = verdict {
            assert!(short.alarm().1.starts_with("nothing is sent"));
        }
    }
}

#[test]
fn what_takes_the_place_of_a_transaction_is_paid_from_the_same_purse() {
    let most = fees::max_cost(&fees::raised(&BOUNDS, &BOUNDS));
    let rows = [
        (FeeBudget { max_fee: Some(most - 1), ..ROOMY }, Shortage::Fee { most, limit: most - 1 }),
        (FeeBudget { balance: Some(amount(most - 1)), ..ROOMY }, Shortage::Balance { most, balance: amount(most - 1) }),
        (
            FeeBudget { max_spend_per_hour: Some(most), spent: 1, ..ROOMY },
            Shortage::Hour { most, spent: 1, limit: most },
        ),
    ];
    for (fee_budget, lacks) in rows {
        for last in [false, true] {
            assert_eq!(fee_budget.replacement(&BOUNDS, &BOUNDS, last), Err(lacks));
        }
    }
}

/// If the price rises above the bounds of the last version, all later nonces wait until gas gets cheaper.
#[test]
fn the_last_try_for_a_nonce_is_bounded_by_what_there_is_alone() {
    let rich = FeeBudget { balance: Some(amount(2_000_000)), ..ROOMY };
    for (fee_budget, limit) in [
        (rich, 1_000_000),
        (FeeBudget { reserved: 400_000, ..rich }, 600_000),
        (FeeBudget { max_fee: Some(500_000), ..rich }, 500_000),
        (FeeBudget { max_spend_per_hour: Some(300_000), spent: 100_000, ..rich }, 200_000),
    ] {
        let most = |last| fees::max_cost(&fee_budget.replacement(&BOUNDS, &BOUNDS, last).unwrap());
        assert!((limit / 100 * 98..=limit).contains(&most(true)), "{} of {limit}", most(true));
        assert!(most(false) < 2_000, "there is another try: {}", most(false));
    }
}

#[test]
fn whom_a_word_blames() {
    for (code, whom) in [
        ("spec_mismatch", Blame::Item),
        ("deadline_past", Blame::Item),
        ("stale_epoch", Blame::Epoch),
        ("STALE_EPOCH", Blame::Epoch),
        ("paused", Blame::Shut),
        ("contract_is_paused", Blame::Shut),
        ("pausable__paused", Blame::Shut),
        ("not_coordinator", Blame::Shut),
        ("balance_too_low", Blame::Payment),
        ("allowance_too_low", Blame::Payment),
        ("u256_mul_overflow", Blame::Item),
        ("", Blame::Item),
    ] {
        assert_eq!(blame(code), whom, "{code}");
    }
}

#[test]
fn a_token_of_whatever_make_that_has_too_little_blames_who_pays() {
    for said in [
        "0x7532 ('u256_sub Overflow'), 0x454e ('ENTRYPOINT_FAILED')",
        "Execution failed. Failure reason: 0x4552 ('ERC20: insufficient balance').",
        "(0x617267 ('argent/multicall-failed'), 0x4552 ('ERC20: insufficient allowance'), 0x454e ('ENTRYPOINT_FAILED'))",
        "Error message: ERC20: transfer amount exceeds balance",
        "('BALANCE_TOO_LOW')",
    ] {
        assert_eq!(blame(&revert_code(said)), Blame::Payment, "{said}");
    }
}

fn view() -> View {
    let contract = Contract {
        currency: None,
        address: Felt::from(1u64),
        class_hash: Felt::from(2u64),
        generation: ContractVersion::Full,
        capabilities: &[],
        paused: Some(false),
        token: None,
        fee_recipient: None,
        fee_bps: None,
        min_payment: None,
        escrow: None,
        epoch: Some(1),
        coordinator: Some(true),
        enforces_charge_limit: Some(true),
    };
    let account = Account {
        address: Felt::from(3u64),
        nonce: Some(0),
        balance: amount(1),
        payment: Some(Token { balance: amount(500), allowance: amount(700) }),
        key_fits: Some(true),
    };
    View { state: Connection::Connected, contract: Some(contract), account: Some(account), ..View::disabled() }
}

fn target() -> SettlementTarget {
    SettlementTarget {
        chain_id: Felt::short(b"SN_TEST").unwrap(),
        contract: Felt::from(1u64),
        account: Felt::from(3u64),
    }
}

#[test]
fn what_is_shut() {
    let changed = |change: fn(&mut View)| {
        let mut view = view();
        change(&mut view);
        block_reason(&view, &target(), Some(&target()))
    };
    assert_eq!(changed(|_| {}), None);
    let told = |change: fn(&mut View), alarm: AlarmKind, words: &str| {
        let (found, text) = changed(change).unwrap();
        assert_eq!(found, alarm, "{text}");
        assert!(text.contains(words), "{text}");
    };
    told(|view| view.state = Connection::Down, AlarmKind::Down, "are settled later");
    told(|view| view.state = Connection::Connecting, AlarmKind::Down, "not answered yet");
    told(
        |view| (view.state, view.last_error) = (Connection::Down, Some("SN_MAIN is another chain".to_owned())),
        AlarmKind::Down,
        "another chain",
    );
    told(
        |view| (view.state, view.last_error) = (Connection::Paused, Some("no Job Manager there".to_owned())),
        AlarmKind::Paused,
        "no Job Manager there",
    );
    told(|view| view.contract.as_mut().unwrap().paused = Some(true), AlarmKind::Paused, "unpause");
    told(|view| view.contract.as_mut().unwrap().coordinator = Some(false), AlarmKind::Paused, "set_coordinator");
    told(
        |view| view.account.as_mut().unwrap().key_fits = Some(false),
        AlarmKind::AccountUnusable,
        "not that of account 0x3",
    );
    told(|view| view.account.as_mut().unwrap().key_fits = None, AlarmKind::AccountUnusable, "blockchain.keystore");
    told(|view| view.account.as_mut().unwrap().nonce = None, AlarmKind::AccountUnusable, "not deployed");
}

#[test]
fn the_ledger_of_another_target_is_not_touched() {
    let other = SettlementTarget { contract: Felt::from(9u64), ..target() };
    let (alarm, text) = block_reason(&view(), &target(), Some(&other)).unwrap();
    assert_eq!(alarm, AlarmKind::OtherChain);
    for words in ["0x9", "0x1", "SN_TEST", "blockchain reset"] {
        assert!(text.contains(words), "{text}");
    }
    assert_eq!(block_reason(&view(), &target(), None), None, "the first leader ever");
}
