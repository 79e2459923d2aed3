#!/usr/bin/env bash
# names.sh: lists the names in the installed shell library that the installed agents use, one on
# each line. Functions have (), and variables have $. A shell that has sourced the library tells
# what it defines. Names that an agent defines itself do not count.
set -euo pipefail

library=/usr/lib/ocf/lib/heartbeat
agents=/usr/lib/ocf/resource.d

has() { # has NOTHING|LIBRARY: every name that a shell knows then
	# shellcheck disable=SC2016 # that shell expands it
	env -i PATH=/usr/sbin:/usr/bin OCF_ROOT=/usr/lib/ocf OCF_FUNCTIONS_DIR="$library" bash -c '
		if [ "$0" = LIBRARY ]; then
			. "$OCF_FUNCTIONS_DIR/ocf-shellfuncs"
			. "$OCF_FUNCTIONS_DIR/findif.sh"
		fi
		compgen -A function | sed "s/$/()/"
		compgen -A variable | sed "s/^/\$/"' "$1" | sort -u
}

# Include the helper files that some agents keep beside the library.
mapfile -t files < <(
	find "$agents" -type f -exec grep -lE '^#! *(/usr)?/bin/(ba|da)?sh' {} + | grep -v '/ocf-'
	find "$library" -name '*.sh' ! -name findif.sh
)

comm -13 <(has NOTHING) <(has LIBRARY) | awk '
	NR == FNR { known[$0]; next }
	FNR == 1 { forget() }
	/^[ \t]*#/ { next }
	{
		line = $0
		if (match(line, /^[ \t]*(function +)?[A-Za-z_][A-Za-z0-9_]* *\(\)/)) {
			name = substr(line, RSTART, RLENGTH)
			gsub(/function +|[ \t()]/, "", name)
			own[name "()"]
		}
		while (match(line, /[$]?[{]?[A-Za-z_][A-Za-z0-9_]*=?/)) {
			name = substr(line, RSTART, RLENGTH)
			before = RSTART == 1 ? " " : substr(line, RSTART - 1, 1)
			line = substr(line, RSTART + RLENGTH)
			if (name ~ /^[$]/) {
				gsub(/[{=]/, "", name)
				used[name]
			} else if (name ~ /=$/) {
				own["$" substr(name, 1, length(name) - 1)]
			} else if (before !~ /[-.\/]/ && line !~ /^[-.\/]/) {
				used[name "()"]
			}
		}
	}
	function forget(  name) {
		for (name in used) if ((name in known) && !(name in own)) print name
		delete used
		delete own
	}
	END { forget() }' - "${files[@]}" | sort -u
