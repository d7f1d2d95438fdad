//! The requests and answers of OpenAI's API, as far as workers and nodes must understand them.

pub mod answer;
mod json;
pub mod refusal;
pub mod request;
