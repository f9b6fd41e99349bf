//! Stream SQL: the connector and the backtest.

mod backtest;
mod duckdb;
mod job;
mod model;
