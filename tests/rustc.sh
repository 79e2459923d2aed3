#!/bin/bash
# Cargo's RUSTC_WRAPPER for test programs and examples. The libraries and daemons that they use stay
# as they are shipped. It needs bash, because dash drops variables with a hyphen in their name.

case " $* " in
*" --test "* | *" --out-dir "*"/examples "*) ;;
*) exec "$@" ;;
esac

# Clippy compiles them, so `tests/run` need not check their types a second time for the lints.
# No lint keeps a test from running.
unset CLIPPY_ARGS
clippy=${1%rustc}clippy-driver
if [ -x "$clippy" ]; then set -- "$clippy" "$@" --cap-lints warn; fi

# Most tests take longer to optimize than to run, and a profile cannot say that.
case $CARGO_PKG_NAME:$CARGO_CRATE_NAME in
# These tests compute a lot, or measure the cost of a call.
tierce-model:model | tierce-node:site | tierce-ring:tests | tierce-sim:tests) ;;
tierce-controller:tests | tierce-ticket:tests | tierce-sbd:* | tierce-trace:cost) ;;
*) [[ " $* " != *" --test "* ]] || set -- "$@" -C opt-level=0 -C debug-assertions=off ;;
esac
exec "$@"
