//! Samples of what the sixth feature level added: jobs that keep the owner's price.

use super::{assert_states, kinds_in, update};
use crate::extension::JobExtension;
use crate::feature_level::OFFERS;
use crate::tests::fixture::{bytes, job, spec, submit};
use crate::tests::life_cycle;
use crate::{Command, JobSpec};

/// Also with the extensions that only `apply` adds, because stored jobs have them.
pub(super) fn commands() -> Vec<Command> {
    vec![submit(job(1), JobSpec { extensions: [JobExtension::OwnersPrice].into(), ..spec(b"") }, b"")]
}

/// Several states, one after the other.
pub(super) fn states() -> Vec<u8> {
    life_cycle::samples(OFFERS).iter().flat_map(bytes).collect()
}

#[test]
fn formats_of_the_sixth_level_are_read_and_written_unchanged() {
    update();
    assert_eq!(kinds_in("level6.txt", OFFERS), 1);
    assert_states("level6.state", OFFERS, &states());
}
