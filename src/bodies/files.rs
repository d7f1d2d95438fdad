//! Stored files, and the state of their copies.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = File)]
pub struct FileBody {
    pub sha256: String,
    /// In bytes.
    pub size: u64,
    #[schema(pattern = "^(upload|output)$")]
    pub kind: String,
    /// 16 hex digits. All zeros: callers without a token, and Kafka.
    pub owner: String,
    /// The owner's name, as long as it has a token.
    pub client: Option<String>,
    #[schema(pattern = "^(nodes|bucket)$")]
    pub place: String,
    /// Whether an unfinished job or an unfetched run needs it, so that it stays.
    pub in_use: bool,
    /// Whether it is removed early if the store is full.
    pub spare: bool,
    #[schema(format = DateTime)]
    pub expires_at: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = FileCopies)]
pub struct Copies {
    pub sha256: String,
    /// False while a copy is being checked: repeat the request with begin=false.
    pub done: bool,
    pub copies: Vec<CopyBody>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = FileCopy)]
pub struct CopyBody {
    /// A member's id, `bucket`, or `parts` for a split checkpoint. Of the last two, only the existence is checked.
    pub holder: String,
    /// missing: the member cannot get an intact copy now. unknown: it does not answer.
    #[schema(pattern = "^(intact|repaired|checking|missing|lost|unknown)$")]
    pub state: String,
}
