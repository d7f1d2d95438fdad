// The contracts of ciro: the Job Manager, the vault, and a token to try them with.
mod interfaces;
mod job_manager;
mod records;
mod slots;
mod token;
mod vault;
