#!/bin/sh
set -e
mkdir -p /usr/libexec/tierce/pacemaker
# @DIVERT --add
