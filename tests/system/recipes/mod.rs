//! The recipes of `deploy/`, run from their own files.
//!
//! systemd, Docker and Compose really run, on the machines of [`machine`]. Kubernetes is simulated:
//! the tests interpret the manifests, and run the pods as chroots in the test network.

mod checkout;
mod compose;
mod container;
mod docker;
mod files;
mod image;
mod kubectl;
mod kubernetes;
mod machine;
mod pods;
mod process;
mod replace;
mod room;
mod single_server;
mod supervision;
mod systemd;
mod upgrade;
