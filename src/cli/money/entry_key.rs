//! Sends an entry for the books with an idempotency key, and names that key if the outcome is unknown.

use ciro_base::clock;

use crate::connection::client::Call;
use crate::error::{Failure, Kind};
use crate::submit::submission_log::until_interrupted;

/// Without a `given` key it makes one. A repetition without that key would book the entry again.
pub(crate) async fn send_once(
    call: Call,
    given: Option<String>,
    send: impl AsyncFnOnce(&Call) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let key = given.unwrap_or_else(|| clock::uuid().to_string());
    let sent = until_interrupted(send(&call.key(&key))).await;
    sent.map_err(|failure| match failure.doubtful || failure.kind == Kind::Interrupted {
        true => failure.hint(format!("it may have been booked: repeat the command with --idempotency-key {key}")),
        false => failure,
    })
}
