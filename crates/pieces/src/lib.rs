//! The storage of forwarded orders: manifests, encoding and verifying pieces, and assembling trees. Blocking I/O.
