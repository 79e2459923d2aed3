#!/bin/bash
# Cargo's RUSTC_WRAPPER for test programs. It compiles the tests themselves without optimization.
# The libraries and daemons that they use stay as they are shipped. A profile cannot say that.
# docs/evidence/build.md has the figures. It needs bash: dash drops variables with a hyphen.
for word; do
	[ "$word" != --test ] || exec "$@" -C opt-level=0 -C debug-assertions=off
done
exec "$@"
