//! Answers as the types of [`ciro_bodies`], so that the compiler checks the names of their fields.
//!
//! Invariant: `--json` and signatures use the JSON that the node has sent, which may have more than the type knows.

use std::ops::{Deref, DerefMut};

use ciro_bodies::job::JobBody;
use ciro_bodies::job_result::ResultBody;
use serde::de::DeserializeOwned;
use serde::{Serialize, Serializer};
use serde_json::Value;

use super::client::{Call, Client, fresh, job_path};
use crate::error::{Failure, printable};
use crate::jobs::awaited_end::AwaitedEnd;

#[derive(Clone, Debug)]
pub struct Typed<T> {
    pub body: T,
    pub raw: Value,
}

pub type Job = Typed<JobBody>;

impl<T: DeserializeOwned> Typed<T> {
    pub fn of(raw: Value) -> Result<Self, Failure> {
        Ok(Self { body: ciro_bodies::read(&raw).map_err(unreadable)?, raw })
    }

    pub fn all(items: Vec<Value>) -> Result<Vec<Self>, Failure> {
        items.into_iter().map(Self::of).collect()
    }
}

impl Job {
    /// The id, safe for a terminal.
    pub fn id(&self) -> String {
        printable(&self.id)
    }
}

impl Client {
    /// Fields that the answer lacks are empty.
    pub async fn read<T: DeserializeOwned>(&self, call: &Call) -> Result<Typed<T>, Failure> {
        Typed::of(self.call(call).await?.body)
    }

    /// For an answer that decides what runs. It is refused if it lacks a field that is not optional.
    pub async fn read_whole<T: DeserializeOwned>(&self, call: &Call) -> Result<T, Failure> {
        serde_json::from_value(self.call(call).await?.body).map_err(unreadable)
    }

    /// The job, and its result if it has one, from the answer to its submission. `None` unless that has its end.
    pub async fn end_in(&self, awaited: &AwaitedEnd) -> Option<(Job, Option<Typed<ResultBody>>)> {
        let mut line = awaited.read_last().await?;
        self.note_session(line["session"].as_str()?.parse().ok().as_ref());
        let job = Job::of(line["job"].take()).ok().filter(|job| job.state.is_final())?;
        Some((job, Typed::of(line["result"].take()).ok()))
    }

    /// A job with every change that was acknowledged before.
    pub async fn job(&self, id: &str) -> Result<Job, Failure> {
        self.read(&fresh(&job_path(id))).await
    }
}

fn unreadable(error: serde_json::Error) -> Failure {
    Failure::because("read the answer", &error)
}

impl<T> Deref for Typed<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.body
    }
}

impl<T> DerefMut for Typed<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.body
    }
}

impl<T> Serialize for Typed<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.raw.serialize(serializer)
    }
}
