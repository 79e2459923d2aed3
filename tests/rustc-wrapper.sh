#!/usr/bin/env bash
# Compiles the code of the tests without optimization. The libraries and programs that they test
# stay as the packages ship them. Cargo's profiles cannot tell a package's tests from its library.
#
#   RUSTC_WRAPPER=$PWD/tests/rustc-wrapper.sh cargo test --release
#
# This needs bash, because dash drops variables such as CARGO_BIN_EXE_tierce-agent.
case ${CARGO_PKG_NAME:-} in
# These tests compute for longer than they compile.
tierce-cib | tierce-coordinator | tierce-model | tierce-ring | tierce-scheduler | tierce-sim)
	exec "$@"
	;;
esac
for argument; do
	[ "$argument" != --test ] || exec "$@" -C opt-level=0 -C debug-assertions=off
done
exec "$@"
