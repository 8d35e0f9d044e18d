//! The unit tests that span several layers.

mod clock_steps;
mod foreign_operands;
mod parser_properties;
