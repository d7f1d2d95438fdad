//! A client that the last release has bound to its balance pays for each job from it, before, during and after an upgrade.

use serde_json::json;

use super::stop_worker;
use crate::harness::cluster::Cluster;
use crate::harness::programs::run;
use crate::secs;

const PRICE: u64 = 7;
const CREDIT: u64 = 1_000;

pub struct BoundClient {
    token: String,
    worker: usize,
    paid_jobs: u64,
}

impl BoundClient {
    pub async fn start(cluster: &mut Cluster) -> Self {
        let worker = cluster.workers.len();
        cluster.trusted(1, &format!("[jobs.bound]\ncommand = ['cat']\n[price]\ndefault = '{PRICE}'\n")).await;
        let token = cluster.create_token(0, "cy", "submit");
        run(&mut cluster.local(0, &["balance", "bind", "cy", "--max-price", "50"]));
        run(&mut cluster.local(0, &["balance", "credit", "cy", &CREDIT.to_string()]));
        Self { token, worker, paid_jobs: 0 }
    }

    /// Runs one more job, which gets the binding's `max_price`.
    pub async fn pay(&mut self, cluster: &Cluster) {
        let client = cluster.client.with_token(&self.token);
        let body = json!({"type": "bound", "payload": "eA==", "priority": 10});
        let made = client.post(0, "/jobs", &format!("bound-{}", self.paid_jobs), &body).await.unwrap().body;
        let job = client.ended(0, made["id"].as_str().unwrap(), secs(60)).await;
        assert_eq!([&job["state"], &job["max_price"]], ["completed", "50"], "{job}");
        self.paid_jobs += 1;

        let spent = PRICE * self.paid_jobs;
        let statement = client.get(0, "/balance/statement").await.unwrap().body;
        assert_eq!(statement["closing"], (CREDIT - spent).to_string(), "{statement}");
    }

    /// The binding also holds for a token of the new version.
    pub async fn finish(mut self, cluster: &mut Cluster) {
        self.token = cluster.create_token(0, "cy", "submit");
        self.pay(cluster).await;
        stop_worker(cluster, self.worker).await;
    }
}
