//! A client's share of the submissions in progress, and of the last free space of the disk.

use crate::Api;
use crate::access::Authorized;
use crate::problem::{Code, Problem};
use crate::server::pools::{Holder, Permit};

/// Admits `jobs` of a client. Keep the permit until they are committed.
pub fn admit(api: &Api, caller: &Authorized, jobs: usize) -> Result<Option<Permit>, Problem> {
    let holder @ Holder::Client(client) = caller.holder() else { return Ok(None) };
    let (own, room) = (api.client().read(|state| state.backlog_bytes_of(client)), api.client().disk_room()?);
    if room > 0 && own as u64 > room {
        let detail = "the disk is nearly full, and this client's unfinished jobs take more than is left of it";
        return Err(Problem::new(Code::StorageFull, detail));
    }
    let mut permit = api.submissions.empty(holder);
    // A batch of any size leaves half of the pool to others.
    permit.grow(jobs.min(api.limits().submissions / 2)).map(|()| Some(permit))
}
