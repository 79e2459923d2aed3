//! Tests each adapter against its real daemon, and observes the route at a real neighbour.

mod faults;
mod guest;
mod lab;
mod lifecycle;
mod sites;
