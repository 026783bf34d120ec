//! Tests of `quorate ui`.
