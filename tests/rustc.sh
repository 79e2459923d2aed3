#!/bin/bash
# Cargo's RUSTC_WRAPPER for test programs. Large packages whose tests mostly wait get these tests
# compiled without optimization, which a profile cannot say. The libraries and daemons that they use
# stay as they are shipped. It needs bash, because dash drops variables with a hyphen in their name.
case ${CARGO_PKG_NAME:-} in
tierce | tierce-agent | tierce-arbitrator | tierce-bench | tierce-console | tierce-lab | tierce-ra)
	[[ " $* " != *" --test "* ]] || exec "$@" -C opt-level=0 -C debug-assertions=off
	;;
esac
exec "$@"
