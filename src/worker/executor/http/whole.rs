//! Fails an attempt whose model has not given a whole [answer].

use bytes::Bytes;
use ciro_base::model::answer::{self, Flaw};
use ciro_domain::jobs::models::ModelPath;

use super::Server;
use crate::executor::{Attempt, Failure};

/// Bytes of a malformed answer that its error shows.
const EXCERPT_MAX: usize = 100;

impl Server {
    /// Ollama counts the prompt of every text that it finishes. Nothing else shows that it has broken one off.
    pub(super) fn counts_every_prompt(&self, work: &Attempt) -> bool {
        let is_text = work.extras.model.as_ref().is_some_and(|request| request.path != ModelPath::Embeddings);
        is_text && self.models.as_ref().is_some_and(|models| models.with_ollama(|_| ()).is_some())
    }
}

/// A stream has a usage only if it was asked for one.
pub(super) fn check(body: Bytes, counts_every_prompt: bool) -> Result<Bytes, Failure> {
    let flaw = match answer::judge(&body) {
        Ok(usage) if counts_every_prompt && body.starts_with(b"{") && usage.input.is_none() => {
            Flaw::Malformed("the server has broken off its answer")
        }
        Ok(_) => return Ok(body),
        Err(flaw) => flaw,
    };
    let (code, mut detail, retryable) = flaw.failure();
    if matches!(flaw, Flaw::Malformed(_)) && !body.is_empty() {
        detail += &format!("; it begins with {:?}", String::from_utf8_lossy(&body[..body.len().min(EXCERPT_MAX)]));
    }
    Err(Failure { retryable, ..Failure::permanent(code, detail) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_without_a_counted_prompt_is_whole_unless_the_server_counts_every_prompt() {
        let bodies = [
            r#"{"status": "completed", "output": [{"text": "aaaaaaaa"}], "usage": {"input_tokens": 0}}"#,
            r#"{"choices": [{"message": {"role": "", "content": ""}}], "usage": {"prompt_tokens": 0}}"#,
        ];
        for body in bodies {
            let code = |counts| check(body.into(), counts).err().map(|failure| failure.code);
            assert_eq!([false, true].map(code), [None, Some("bad_answer")], "{body}");
        }
    }
}
