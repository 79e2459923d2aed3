#!/bin/sh
set -e
case "$1" in
remove | abort-install | disappear) ;;
*) exit 0 ;;
esac
# @DIVERT --remove
rmdir --ignore-fail-on-non-empty /usr/libexec/tierce/pacemaker
