//! Answers the [`Question`]s of other nodes.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use ciro_base::tasks::Tasks;

use super::member_views;
use super::question::Question;
use crate::{Context, jobs};

/// Refuses all questions until the API has started.
#[derive(Clone, Default)]
pub struct Answers(Arc<OnceLock<(Context, Tasks)>>);

impl Answers {
    pub fn open(&self, context: Context, tasks: Tasks) {
        // `open` is called once; a second call would have no effect.
        let _ = self.0.set((context, tasks));
    }

    /// # Errors
    ///
    /// The reason why there is no answer.
    pub async fn answer(&self, question: Bytes) -> Result<Bytes, String> {
        let (context, tasks) = self.0.get().ok_or("the API has not started")?;
        match Question::decode(&question).ok_or("malformed question")? {
            Question::Job { id, applied } => jobs::answer_about_job(context.clone(), tasks, id, applied).await,
            Question::Callback { event } => jobs::answer_about_callback(context, event),
            Question::TooLow => Ok(jobs::too_low::answer(context)),
            Question::View { own } => member_views::answer(context, &own),
        }
    }
}
