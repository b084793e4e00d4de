//! The recipes of `deploy/`, run from their own files.
//!
//! systemd is the real one. Docker and Kubernetes are replayed: the tests interpret the Dockerfile,
//! the compose file and the manifests, and run the containers as chroots in the test network.

mod compose;
mod container;
mod docker;
mod files;
mod image;
mod kubectl;
mod kubernetes;
mod pods;
mod process;
mod replace;
mod systemd;
