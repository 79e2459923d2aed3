//! Format stability and fuzz tests of the control socket.

mod control;
mod fuzz;
