//! Tests of the two ends of a transfer, and of the choice of transfers. The model runs them together.

mod ends;
mod plans;
