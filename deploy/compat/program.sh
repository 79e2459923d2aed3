#!/bin/sh
# Takes the place of Pacemaker's programs. See /usr/share/doc/tierce/pcs-crmsh.md.
exec /usr/bin/tierce pacemaker-compat "${0##*/}" "$@"
