//! Reads traces and files, and scores models against their baselines for `dwcp ml eval` and `dwcp-train`.
