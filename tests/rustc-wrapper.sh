#!/usr/bin/env bash
# Compiles the code of the tests without optimization. The libraries and programs that they test
# stay as the packages ship them. Cargo's profiles cannot tell a package's tests from its library.
# Clippy is their compiler, because a separate lint would check all their types again.
#
#   RUSTC_WRAPPER=$PWD/tests/rustc-wrapper.sh cargo test --release
#
# This needs bash, because dash drops variables such as CARGO_BIN_EXE_tierce-agent.
[[ " $* " == *" --test "* ]] || exec "$@"

case ${CARGO_PKG_NAME:-} in
# These tests compute for longer than they compile.
tierce-coordinator | tierce-model | tierce-ring | tierce-sbd | tierce-scheduler | tierce-sim) ;;
*) set -- "$@" -C opt-level=0 -C debug-assertions=off ;;
esac
exec clippy-driver "$@" -D warnings
