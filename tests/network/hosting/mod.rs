//! The procedures of the runbook and the recipes of the hosting guide, on that guide's cluster.
