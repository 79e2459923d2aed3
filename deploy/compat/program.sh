#!/bin/sh
# Takes the place of Pacemaker's programs. See /usr/share/doc/tierce/how-to/pcs-crmsh.md.
exec /usr/bin/tierce pacemaker-compat "${0##*/}" "$@"
