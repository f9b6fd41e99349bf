//! Tests of stream SQL, through its public interface.

mod engine;
mod expr;
mod plan;
