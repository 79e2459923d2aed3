#!/bin/bash
# Cargo's RUSTC_WRAPPER for test programs. Most tests take longer to optimize than to run, so they
# are compiled without optimization, which a profile cannot say. The libraries and daemons that they
# use stay as they are shipped. It needs bash, because dash drops variables with a hyphen in their
# name.
case ${CARGO_PKG_NAME:-}:${CARGO_CRATE_NAME:-} in
# These tests compute a lot, or measure the cost of a call.
tierce-model:model | tierce-node:site | tierce-ring:tests | tierce-sim:tests) ;;
tierce-controller:tests | tierce-ticket:tests | tierce-sbd:* | tierce-trace:cost) ;;
*) [[ " $* " != *" --test "* ]] || exec "$@" -C opt-level=0 -C debug-assertions=off ;;
esac
exec "$@"
