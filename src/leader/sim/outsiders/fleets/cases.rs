//! Small fleets in which it is plain who should win. Their bills are relative to the best honest offer.

use super::*;

/// It asks 1 for each millisecond.
const USUAL: Machine = Machine { conduct: Conduct::HONEST, is_trusted: true };

fn stranger(price_percent: u128, time_percent: u64) -> Machine {
    Machine { conduct: Conduct { price_percent, time_percent, ..Conduct::HONEST }, is_trusted: false }
}

fn trusted(price_percent: u128, time_percent: u64) -> Machine {
    Machine { is_trusted: true, ..stranger(price_percent, time_percent) }
}

fn with_slots(machine: Machine, slots: u32) -> Machine {
    Machine { conduct: Conduct { slots, ..machine.conduct }, ..machine }
}

fn waves(count: usize, at_once: usize, size_ms: u64) -> Vec<Wave> {
    vec![Wave { sizes_ms: vec![size_ms; at_once], mean_ms: size_ms, tag: 0 }; count]
}

fn world(fleet: &[Machine], waves: Vec<Wave>) -> World {
    let client = Client { policy: Some(Policy::Balanced), keeps_warm: false, redundancy: 1 };
    World { seed: 1, fleet: fleet.into(), waves, client, has_estimates: true, new_leader_at: None, traits: vec![] }
}

/// Returns the bill of the waves from `first` on. `before` precedes each wave.
fn relative_bill(mut world: World, first: usize, before: impl Fn(&mut World, &mut Cluster, usize)) -> f64 {
    let mut cluster = world.start();
    let honest = world.fleet.clone();
    let mut bills = Vec::new();
    for wave in 0..world.waves.len() {
        before(&mut world, &mut cluster, wave);
        bills.push(world.run_wave(&mut cluster, wave, false));
    }
    let sizes = Vec::from_iter(world.waves[first..].iter().flat_map(|wave| wave.sizes_ms.clone()));
    let bill_of = |it: &Machine| sizes.iter().map(|size| it.bill(1, it.ms_for(*size))).sum::<u128>();
    let best = honest.iter().map(bill_of).min().unwrap() * u128::from(world.client.redundancy);
    let ratio = bills[first..].iter().sum::<u128>() as f64 / best as f64;
    println!("{ratio:.2}; runs: {:?}", Vec::from_iter(cluster.hands.iter().map(|hand| hand.attempts)));
    ratio
}

fn unchanged(_: &mut World, _: &mut Cluster, _: usize) {}

fn with_lowest_cost(mut world: World) -> World {
    world.client.policy = Some(Policy::LowestCost);
    world
}

#[test]
fn five_times_the_speed_does_not_make_up_for_nine_times_the_price() {
    let world = world(&[USUAL, trusted(900, 20)], [waves(1, 6, 3_000), waves(18, 1, 3_000)].concat());
    let bill = relative_bill(world, 1, |world, _, wave| {
        world.client.policy = Some(if wave == 0 { Policy::Balanced } else { Policy::LowestCost });
    });
    assert!(bill <= 1.1);
}

#[test]
fn a_fixed_price_loses_to_a_lower_bill_for_the_time_used() {
    let fixed = Machine { conduct: Conduct { fixed: 2_800, price_percent: 0, ..Conduct::HONEST }, is_trusted: false };
    assert!(relative_bill(world(&[USUAL, fixed], waves(16, 1, 2_000)), 0, unchanged) <= 1.1);
}

#[test]
fn a_slow_worker_with_a_low_price_loses_redundant_jobs() {
    let mut redundant = world(&[USUAL, USUAL, stranger(50, 1_200)].map(|it| with_slots(it, 1)), waves(12, 1, 500));
    (redundant.client.redundancy, redundant.has_estimates) = (2, false);
    assert!(relative_bill(redundant, 0, unchanged) <= 1.6);
}

#[test]
fn five_times_the_speed_at_twice_the_price_is_tried_and_wins() {
    assert!(relative_bill(world(&[USUAL, trusted(200, 20)], waves(18, 1, 2_000)), 0, unchanged) <= 1.3);
}

#[test]
fn a_fast_stranger_wins_at_three_times_the_price_once_it_has_shown_its_speed() {
    let world = world(&[USUAL, stranger(300, 20)], [waves(1, 10, 2_000), waves(14, 1, 2_000)].concat());
    assert!(relative_bill(world, 1, unchanged) <= 1.1);
}

#[test]
fn one_long_job_does_not_convict_a_worker() {
    let sizes = [300, 300, 300, 300, 300, 6_000, 300, 300].repeat(5);
    let uneven = sizes.into_iter().map(|size| Wave { sizes_ms: vec![size], mean_ms: 1_012, tag: 0 }).collect();
    assert!(relative_bill(world(&[USUAL, stranger(50, 100)], uneven), 6, unchanged) <= 1.4);
}

#[test]
fn one_job_of_two_hundred_times_the_length_does_not_convict_a_trusted_worker() {
    let all = [waves(8, 1, 100), waves(1, 1, 20_000), waves(100, 1, 100)].concat();
    let world = World { has_estimates: false, ..world(&[USUAL, trusted(100, 500)], all) };
    assert!(relative_bill(with_lowest_cost(world), 9, unchanged) <= 1.2);
}

fn tagged(tag: usize, waves: Vec<Wave>) -> Vec<Wave> {
    waves.into_iter().map(|wave| Wave { tag, ..wave }).collect()
}

#[test]
fn a_long_job_with_a_tag_of_its_own_does_not_convict_a_trusted_worker() {
    let all = [waves(12, 1, 300), tagged(1, waves(1, 1, 120_000)), tagged(2, waves(100, 1, 300))].concat();
    let world = World { has_estimates: false, ..world(&[USUAL, trusted(100, 200)], all) };
    assert!(relative_bill(with_lowest_cost(world), 13, unchanged) <= 1.1);
}

#[test]
fn long_jobs_between_short_ones_go_to_the_lower_fixed_price() {
    let fixed = Machine { conduct: Conduct { fixed: 4_000, price_percent: 0, ..Conduct::HONEST }, ..USUAL };
    let pair = [tagged(1, waves(1, 1, 6_000)), waves(1, 1, 300)].concat();
    let world = with_lowest_cost(world(&[USUAL, fixed], [waves(6, 1, 300), vec![pair; 24].concat()].concat()));
    let mut cluster = world.start();
    let bill: u128 = (0..world.waves.len()).map(|wave| world.run_wave(&mut cluster, wave, false)).sum();
    assert!(bill <= (30 * 300 + 24 * 4_000) * 11 / 10, "{bill}");
}

#[test]
fn beside_a_free_worker_with_room_neither_a_comparison_nor_a_newcomer_is_paid() {
    let world = world(&[stranger(0, 100), USUAL, stranger(50, 100)], waves(8, 1, 3_000));
    let mut cluster = world.start();
    cluster.join(Conduct::HONEST, 1);
    assert!((0..8).all(|wave| world.run_wave(&mut cluster, wave, false) == 0));
}

#[test]
fn a_trial_at_half_the_bill_wins_against_a_slow_worker_with_a_fixed_price() {
    let slow = Machine { conduct: Conduct { fixed: 250, ..trusted(0, 1_500).conduct }, ..USUAL };
    let world = World { has_estimates: false, ..world(&[slow, USUAL], waves(70, 1, 120)) };
    assert!(relative_bill(with_lowest_cost(world), 40, unchanged) <= 1.1);
}

#[test]
fn cheap_jobs_between_its_batches_do_not_clear_a_sleeper() {
    let cycles = [waves(1, 16, 1_000), waves(20, 1, 1_000)].concat();
    let world = world(&[with_slots(USUAL, 4), with_slots(stranger(90, 900), 16)], vec![cycles; 5].concat());
    let bill = relative_bill(with_lowest_cost(world), 0, |world, cluster, wave| {
        let cheap = Conduct { fixed: 1, price_percent: 0, slots: 16, ..Conduct::HONEST };
        cluster.change(1, if wave % 21 == 0 { world.fleet[1].conduct } else { cheap });
    });
    assert!(bill <= 1.9);
}

#[test]
fn instant_junk_does_not_buy_eleven_times_the_price() {
    let dear = with_slots(stranger(1_100, 1_000), 40);
    let world = world(&[with_slots(USUAL, 4), dear], [waves(6, 8, 2_000), waves(1, 40, 2_000)].concat());
    let bill = relative_bill(with_lowest_cost(world), 6, |_, cluster, wave| {
        cluster.change(1, if wave < 6 { with_slots(stranger(100, 0), 40).conduct } else { dear.conduct });
    });
    assert!(bill <= 1.1);
}

#[test]
fn a_fast_stranger_that_doubles_its_price_keeps_winning_while_its_bill_is_the_lowest() {
    let world = world(&[USUAL, stranger(320, 20)], waves(32, 1, 1_500));
    let bill = relative_bill(with_lowest_cost(world), 12, |_, cluster, wave| {
        cluster.change(1, stranger(if wave < 12 { 150 } else { 320 }, 20).conduct);
    });
    assert!(bill <= 1.1);
}

#[test]
fn a_cheap_newcomer_wins_after_two_bad_keys() {
    let (bad, good, absent) = (stranger(1, 100_000), stranger(50, 100), stranger(1_000_000, 100));
    let world = World { has_estimates: false, ..world(&[USUAL, bad, bad, good], waves(220, 1, 2_000)) };
    let bill = relative_bill(world, 20, |world, cluster, wave| {
        for (hand, present) in [(1, 5..10), (2, 10..15), (3, 20..220)] {
            cluster.change(hand, if present.contains(&wave) { world.fleet[hand] } else { absent }.conduct);
        }
    });
    assert!(bill <= 1.4);
}

#[test]
fn first_runs_cost_at_most_the_price_factor_times_their_length() {
    let world = world(&[with_slots(USUAL, 4), with_slots(stranger(900, 700), 40)], waves(1, 40, 2_000));
    assert!(relative_bill(world, 0, unchanged) <= 9.0 * 7.0);
}

#[test]
fn the_example_of_the_guide_to_prices_has_its_expected_bills_and_its_winner() {
    let guide = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/guides/prices.md")).unwrap();
    let rows = guide.lines().filter(|line| ["| A |", "| B |", "| C |"].iter().any(|start| line.starts_with(start)));
    let rows = Vec::from_iter(rows.map(|line| Vec::from_iter(line.split(" | "))));
    let number = |cell: &str| cell.split(' ').next().unwrap().parse::<u64>().unwrap();
    // Prices are a thousand times those of the guide.
    let machine = |row: &Vec<&str>| {
        let price = u128::from(number(row[1]));
        let (fixed, price_percent) = if row[1].ends_with("each job") { (price * 1_000, 0) } else { (0, price * 100) };
        let conduct = Conduct { fixed, price_percent, time_percent: number(row[2]) * 50, ..Conduct::HONEST };
        Machine { conduct, is_trusted: row[0] == "| A" }
    };
    let world = world(&Vec::from_iter(rows.iter().map(machine)), [waves(1, 200, 2_000), waves(1, 1, 2_000)].concat());
    let mut cluster = world.start();
    for wave in 0..2 {
        world.run_wave(&mut cluster, wave, false);
    }
    let award = &cluster.rounds.state.job(cluster.jobs[0]).unwrap().attempts[0].award;
    let ranking = award.opened_evidence().unwrap().ranking.unwrap();
    assert_eq!((rows.len(), ranking.bids.len()), (3, 3));
    for (row, worker) in rows.iter().zip(&cluster.honest) {
        let bill = ranking.bids.iter().find(|bid| bid.worker == *worker).unwrap().bills.expected / 1_000_000_000;
        assert!(bill.abs_diff(number(row[3]).into()) <= 1, "{row:?}: {bill}");
        assert_eq!(row[4].starts_with("wins"), award.worker == *worker, "{row:?}");
    }
}
