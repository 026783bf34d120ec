//! A small service with probes and metrics.

fn main() {}
