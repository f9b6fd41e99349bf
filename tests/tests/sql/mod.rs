//! Stream SQL: the connector and the backtest.

mod backtest;
mod duckdb;
pub mod job;
mod model;
