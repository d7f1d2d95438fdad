//! Scripts and tests that run at the same time never get the same port.

use std::collections::BTreeSet;
use std::process::Command;

use crate::harness::ports;
use crate::harness::programs::run;

const EACH: usize = 50;

fn ports_of_a_script() -> Vec<u16> {
    let lines = format!(". scripts/lib.sh; for _ in {{1..{EACH}}}; do free_port port && echo $port; done");
    let printed = run(Command::new("bash").current_dir(env!("CARGO_MANIFEST_DIR")).args(["-c", &lines]));
    printed.lines().map(|line| line.parse().unwrap()).collect()
}

#[test]
fn a_port_is_given_once_although_nothing_listens_on_it() {
    let given = std::thread::scope(|scope| {
        let scripts = [(); 2].map(|()| scope.spawn(ports_of_a_script));
        let ours: Vec<u16> = (0..10 * EACH).map(|_| ports::free()).collect();
        scripts.into_iter().flat_map(|script| script.join().unwrap()).chain(ours).collect::<BTreeSet<_>>()
    });
    assert_eq!(given.len(), 12 * EACH);
}
