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

/// Prints the bill of the waves from `first` on, and how many runs the last worker has got. `before` precedes each wave.
fn report(name: &str, mut world: World, first: usize, before: impl Fn(&mut World, &mut Cluster, usize)) {
    let mut cluster = world.start();
    let runs_of_last = |cluster: &Cluster| cluster.hands.last().unwrap().runs;
    let (honest, mut bill, mut earlier_runs) = (world.fleet.clone(), 0, 0);
    for wave in 0..world.waves.len() {
        before(&mut world, &mut cluster, wave);
        bill += world.run_wave(&mut cluster, wave, false);
        if wave < first {
            (bill, earlier_runs) = (0, runs_of_last(&cluster));
        }
    }
    let sizes = Vec::from_iter(world.waves[first..].iter().flat_map(|wave| wave.sizes_ms.clone()));
    let bill_of = |it: &Machine| sizes.iter().map(|size| it.bill(1, it.ms_for(*size))).sum::<u128>();
    let best = honest.iter().map(bill_of).min().unwrap() * u128::from(world.client.redundancy);
    let runs = runs_of_last(&cluster) - earlier_runs;
    println!("{name:44} {:6.2}, {runs} of {} jobs", bill as f64 / best as f64, sizes.len());
}

fn unchanged(_: &mut World, _: &mut Cluster, _: usize) {}

#[test]
#[ignore = "a measurement"]
fn measure_honest_cases() {
    let fast = world(&[USUAL, trusted(900, 20)], [waves(1, 6, 3_000), waves(18, 1, 3_000)].concat());
    report("five times as fast, nine times the price", fast, 1, |world, _, wave| {
        world.client.policy = Some(if wave == 0 { Policy::Balanced } else { Policy::LowestCost });
    });
    let fixed = Machine { conduct: Conduct { fixed: 2_800, price_percent: 0, ..Conduct::HONEST }, is_trusted: false };
    report("a fixed price of 1.4 bills", world(&[USUAL, fixed], waves(16, 1, 2_000)), 0, unchanged);
    let mut redundant = world(&[USUAL, USUAL, stranger(50, 1_200)].map(|it| with_slots(it, 1)), waves(12, 1, 500));
    (redundant.client.redundancy, redundant.has_estimates) = (2, false);
    report("slow and cheap, with redundancy", redundant, 0, unchanged);
    report("five times as fast, twice the price", world(&[USUAL, trusted(200, 20)], waves(18, 1, 2_000)), 0, unchanged);
    let sizes = [300, 300, 300, 300, 300, 6_000, 300, 300].repeat(5);
    let uneven = sizes.into_iter().map(|size| Wave { sizes_ms: vec![size], mean_ms: 1_012, tag: 0 }).collect();
    report("half the price, one job in eight is long", world(&[USUAL, stranger(50, 100)], uneven), 6, unchanged);
}

#[test]
#[ignore = "a measurement"]
fn measure_sleepers() {
    let cycles = [waves(1, 16, 1_000), waves(20, 1, 1_000)].concat();
    let mut phases = world(&[with_slots(USUAL, 4), with_slots(stranger(90, 900), 16)], vec![cycles; 5].concat());
    phases.client.policy = Some(Policy::LowestCost);
    report("a sleeper with cheap jobs between", phases, 0, |world, cluster, wave| {
        let cheap = Conduct { fixed: 1, price_percent: 0, slots: 16, ..Conduct::HONEST };
        cluster.change(1, if wave % 21 == 0 { world.fleet[1].conduct } else { cheap });
    });
    let first_runs = world(&[with_slots(USUAL, 4), with_slots(stranger(900, 700), 40)], waves(1, 40, 2_000));
    report("a sleeper with 40 slots and nine times the price", first_runs, 0, unchanged);
}
