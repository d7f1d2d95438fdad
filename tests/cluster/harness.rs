//! What scenarios are built from: processes, clusters, clients, faults and the checks of their outcome.

pub mod checks;
pub mod client;
pub mod cluster;
pub mod history;
pub mod http_proxy;
pub mod intruder;

pub mod links;
pub mod load;
pub mod machine;
pub mod observer;
pub mod parallelism;
pub mod podman;
pub mod ports;
pub mod postgres;
pub mod process;
pub mod programs;
pub mod receiver;
pub mod samples;
pub mod waiting;
