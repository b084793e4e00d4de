//! Nodes that stay alive while the service fails, and nodes that fall silent while it runs.
