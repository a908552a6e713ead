//! The broker: its API, its tasks, its host providers and the operator's commands.
