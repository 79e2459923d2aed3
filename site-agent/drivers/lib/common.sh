# shellcheck shell=bash
# What all shipped data drivers use. docs/data-drivers.md has their contract.
# The agent has each driver built in, with this file before it. A driver that runs from a folder
# reads this file itself.
set -euo pipefail
shopt -s inherit_errexit

# Each driver sets these: the data directory, the server's user, the names of its processes,
# and the text before the data directory in its arguments.
declare directory user programs directory_option

fail() {
	echo "$*" >&2
	exit 1
}

# Fails with the first error in a program's output.
fail_with() { fail "$(grep -m 1 -i -E 'error|fatal' <<<"$1" || echo "$1")"; }

# Runs a program. If it fails, its first error is the driver's.
must() {
	local said
	said=$("$@" 2>&1) || fail_with "$said"
}

read_directory() {
	directory=${TIERCE_PARAM_directory:-${1:-}}
	directory=${directory%/}
	[[ $directory == /* ]] || fail "params.directory must be the absolute path of the data directory"
	cd /
}

others=()
for site in ${TIERCE_SITES:-}; do
	[[ $site == "$TIERCE_SITE" ]] || others+=("$site")
done

# Only root can change the user. Any other user must own the data directory.
as_user() {
	if ((EUID)); then "$@"; else setpriv --reuid "$user" --regid "$user" --init-groups "$@"; fi
}

milliseconds() { now=$((${EPOCHREALTIME/[.,]/} / 1000)); }

# Repeats a command until it succeeds, for about so many seconds. It slows down after the first
# second, because fast tries take most of a processor from the server that they wait for.
within() {
	local end slow
	milliseconds && end=$((now + $1 * 1000)) slow=$((now + 1000))
	until "${@:2}"; do
		milliseconds && ((now < end)) || return 1
		if ((now < slow)); then sleep 0.02; else sleep 0.1; fi
	done
}

# Sets `pids` to the server's processes. They all work in the data directory. If that was moved or
# deleted, the first one still has its name as an argument. A file with a process number proves
# nothing: it may be stale, and children can outlive that process.
running() {
	local process name words
	pids=()
	for process in /proc/[0-9]*; do
		read -r name 2>/dev/null <"$process/comm" || continue
		[[ " $programs " == *" $name "* ]] || continue
		mapfile -t -d '' words 2>/dev/null <"$process/cmdline" || continue
		# The server of a trial has the same arguments, but another root.
		[[ $process/root -ef / || ! -e $process/root ]] || words=()
		if [[ $process/cwd -ef $directory ||
			" ${words[*]} " == *" $directory_option$directory "* ]]; then
			pids+=("${process#/proc/}")
		fi
	done
	((${#pids[@]}))
}

# Prints the result of a rewind or a seed: where the old copy is, and perhaps a count of its
# transactions.
tell_saved() { echo "{${1:+\"saved\": \"$1\"}${2:+, \"transactions\": $2}}"; }
