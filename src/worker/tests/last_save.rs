//! The last save of a run, which the cluster does not take at once.

use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1::{Assignment, SaveCheckpoint};
use ciro_blobs::archive::{self, Content};
use ciro_blobs::blob_store::BlobStore;
use ciro_domain::files::FileRef;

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
    let script = "cd \"$1\"; echo trained >model";
    let plain = assignment(SCRIPT, RUN, script, 60_000);
    let run =
        Assignment { save_every_secs: 600, is_run: true, takes_small_parts: true, file_max_bytes: 100_000, ..plain };
    assert!(leader.assign_as(worker.id, run).await[0].accepted);
    until(|| leader.save_requests(RUN) > 0, "the last save is not offered").await;

    let after_power_cut = tempfile::tempdir().unwrap();
    let mut copy = tokio::process::Command::new("cp");
    copy.current_dir(story.directory.path()).args(["-a", "worker.key", "outbox", "outputs", "work"]);
    assert!(copy.arg(after_power_cut.path()).status().await.unwrap().success());
    assert_files_come_first(&mut leader).await;
    worker.stop().await;

    let mut leader = Coordinator::start(2).await;
    let worker = start(&after_power_cut, &leader, &story.tasks);
    assert_files_come_first(&mut leader).await;
    worker.stop().await;
    assert_eq!(after_power_cut.path().join("work/last-saves").read_dir().unwrap().count(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undelivered_last_save_of_release_0_7_0_is_delivered() {
    let (story, leader) = (Story::new(), Coordinator::start(1).await);
    let data_dir = story.directory.path();
    ciro_mesh::Identity::load_or_create(&data_dir.join("worker.key")).unwrap();
    let mut archive = vec![];
    archive::pack(&[("model".into(), Content::Text("trained".to_owned()))].into(), &mut archive, u64::MAX).unwrap();
    let outputs = BlobStore::open(&data_dir.join("outputs"), u64::MAX, Duration::MAX).unwrap();
    let mut draft = outputs.draft().await.unwrap();
    draft.write(&archive).await.unwrap();
    let (sha256, size) = draft.keep().await.unwrap();
    drop(outputs);
    let file = Some(wire::file_to_proto(FileRef { sha256, size }));
    let request =
        SaveCheckpoint { attempt: Some(wire::attempt_ref(RUN.0, RUN.1)), number: 1, file, ..Default::default() };
    let path = data_dir.join(format!("checkpoints/{}-{}.last", RUN.0, RUN.1));
    std::fs::create_dir(data_dir.join("checkpoints")).unwrap();
    std::fs::write(&path, wire::encode(&request)).unwrap();

    let worker = start(&story.directory, &leader, &story.tasks);
    leader.set_save_temper(RUN, SaveTemper::Storing);
    until(|| leader.stored(RUN) == ["trained"], "the save is not delivered").await;
    worker.stop().await;
    assert!(!path.exists());
}
