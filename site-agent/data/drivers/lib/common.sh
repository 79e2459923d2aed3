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

# Bash runs commands inside the text that it evaluates as a number. So each value from a store must
# pass this check, or a pattern of its own, before any arithmetic.
require_numbers() {
	local value
	for value; do
		[[ $value =~ ^[0-9]+$ ]] || fail "the store has sent ${value@Q} instead of a number"
	done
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
#
# A directory has only one server. So /proc is searched only if the cgroup has none.
running() {
	local file members=()
	if [[ -v candidates ]]; then
		# shellcheck disable=SC2086 # a list of paths
		find_server $candidates && return 0
		return 1
	fi
	if [[ -v TIERCE_CGROUP ]]; then
		for file in "$TIERCE_CGROUP"/{,*/}cgroup.procs; do
			mapfile -t -O "${#members[@]}" members 2>/dev/null <"$file" || true
		done
		if find_server "${members[@]/#//proc/}"; then
			[[ $action != demote ]] || demotes_in_cgroup=true
			return 0
		fi
		! $demotes_in_cgroup || return 1
		[[ $action != position && $action != start ]] || ! has_shut_down || return 1
	fi
	find_server /proc/[0-9]*
}
action=${1:-} demotes_in_cgroup=false

# A driver redefines this if its files show a clean shutdown. A demotion never relies on it.
has_shut_down() { false; }

# Sets `pids` to those of these folders in /proc that belong to the server.
find_server() {
	local process name words
	pids=()
	for process; do
		read -r name 2>/dev/null <"$process/comm" || continue
		[[ " $programs " == *" $name "* ]] || continue
		mapfile -t -d '' words 2>/dev/null <"$process/cmdline" || continue
		# The server of a trial has the same arguments, but another root.
		[[ $process/root -ef / || ! -e $process/root ]] || words=()
		# Only root can inspect a server that has changed its user, or that has capabilities.
		if [[ $process/cwd -ef $directory ||
			(! -e $process/cwd && ${#words[@]} != 0 && " $found_by_root " == *" $process "*) ||
			" ${words[*]} " == *" $directory_option$directory "* ]]; then
			pids+=("${process#/proc/}")
		fi
	done
	((${#pids[@]}))
}

# Anybody can imitate the server's arguments, but not enter its directory.
print_processes() {
	local pid
	running || true
	for pid in "${pids[@]}"; do
		[[ ! /proc/$pid/cwd -ef $directory ]] || echo "$pid"
	done
}

# Sends a signal to `pids`. Fails if one of them belongs to another user.
signal_server() {
	local pid
	for pid in "${pids[@]}"; do
		kill -s "$1" "$pid" 2>/dev/null || [[ ! -e /proc/$pid ]] ||
			fail "process $pid of the server does not belong to $user"
	done
}

kill_server() {
	while running; do
		signal_server KILL
		sleep 0.005
	done
}

# Prints the result of a rewind or a seed: where the old copy is, and perhaps a count of its
# transactions.
tell_saved() { echo "{${1:+\"saved\": \"$1\"}${2:+, \"transactions\": $2}}"; }

# ----- privileges --------------------------------------------------------------------------
# Root reads no answer and no file of a store. It runs the driver again as the store's user.

secret=${TIERCE_SECRET:-} found_by_root=${TIERCE_PROCESSES:-}
# A poll searches /proc only once.
[[ ${1:-} != position || ! -v TIERCE_PROCESSES ]] || candidates=$found_by_root
[[ -v TIERCE_PROCESSES || $EUID != 0 ]] && privileged=false || privileged=true
unset TIERCE_SECRET TIERCE_PROCESSES

# Only root can change the user. Any other user must own the data directory.
as_user() {
	if $privileged; then setpriv --reuid "$user" --regid "$user" --init-groups "$@"; else "$@"; fi
}

# Runs an action of this driver as the store's user.
run_unprivileged() {
	running || true
	TIERCE_SECRET=$secret TIERCE_PROCESSES=${pids[*]/#//proc/} \
		as_user "$BASH" ${BASH_EXECUTION_STRING:+-c "$BASH_EXECUTION_STRING"} "$0" "$@"
}

# Takes the driver's arguments, and returns only in a process of the store's user.
drop_privileges() {
	[[ $action != processes ]] || { print_processes && exit; }
	if ! $privileged; then
		[[ ! -e $directory || -r $directory ]] || fail "the user $user cannot read $directory"
		return
	fi
	run_unprivileged "$@" && exit
	# The writes must end even if the user cannot end them.
	[[ ${1:-} == demote ]] || exit 1
	kill_server
	exit 0
}

# Whether only root can change this file, and each folder and link on the way to it.
only_root_controls() {
	local components mode owner
	components=$(namei -l "$1" 2>/dev/null) || return
	while read -r mode owner _; do
		[[ $owner == root && ($mode == l* || $mode == ?????-??-?) ]] || return
	done <<<"${components#*$'\n'}"
}

# Sets `secret` to the text of a file, if it can be read. Call it before `drop_privileges`. If
# anybody else could replace the file by a link, root leaves it to the store's user.
read_secret() {
	[[ -z $secret && -f $1 && -r $1 ]] || return 0
	if ! $privileged || only_root_controls "$1"; then secret=$(<"$1"); fi
}
