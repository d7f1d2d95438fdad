//! The last save of a run, which the cluster does not take at once.

use ciro_base::wire::proto::mesh::v1::Assignment;

use super::coordinator::{Key, SaveTemper, assignment, until};
use super::*;

const RUN: Key = (ciro_domain::JobId([1; 16]), 1);

fn start(directory: &TempDir, leader: &Coordinator, tasks: &Tasks) -> Worker {
    let mut settings = settings(directory, &[leader]);
    let Action::Command(program) = &mut settings.job_type_configs.get_mut(SCRIPT).unwrap().action else { panic!() };
    program.has_checkpoints = true;
    program.arguments = ["-s", "{outputs}"].map(str::to_owned).into();
    leader.set_save_temper(RUN, SaveTemper::Failing);
    Worker::start_with(settings, tasks)
}

async fn assert_files_come_first(leader: &mut Coordinator) {
    let requests = leader.save_requests(RUN);
    until(|| leader.save_requests(RUN) >= requests + 2, "the save is not repeated").await;
    assert!(!leader.has_accepted(RUN));
    leader.set_save_temper(RUN, SaveTemper::Storing);
    assert_eq!(output_of(&leader.hear_report(RUN).await).exit_code, 0);
    assert_eq!(leader.stored(RUN), ["trained"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_finished_run_delivers_its_files_and_then_its_result_also_after_a_power_cut() {
    let (story, mut leader) = (Story::new(), Coordinator::start(1).await);
    let worker = start(&story.directory, &leader, &story.tasks);
    leader.await_connection(worker.id).await;
    let script = "cd \"$1\"; echo trained >model; touch .ciro-save";
    let plain = assignment(SCRIPT, RUN, script, 60_000);
    let run =
        Assignment { save_every_secs: 600, is_run: true, takes_small_parts: true, file_max_bytes: 100_000, ..plain };
    assert!(leader.assign_as(worker.id, run).await[0].accepted);
    let reports = story.directory.path().join("outbox/reports.log");
    until(|| reports.metadata().unwrap().len() > 0, "the result is not on the disk").await;

    let after_power_cut = tempfile::tempdir().unwrap();
    let mut copy = tokio::process::Command::new("cp");
    copy.current_dir(story.directory.path()).args(["-a", "worker.key", "outbox", "outputs", "checkpoints"]);
    assert!(copy.arg(after_power_cut.path()).status().await.unwrap().success());
    assert_files_come_first(&mut leader).await;
    worker.stop().await;

    let mut leader = Coordinator::start(2).await;
    let worker = start(&after_power_cut, &leader, &story.tasks);
    assert_files_come_first(&mut leader).await;
    worker.stop().await;
    assert_eq!(after_power_cut.path().join("checkpoints").read_dir().unwrap().count(), 0);
}
