# shellcheck shell=dash
# Tests the results of the library's functions. tests/shell/library.sh runs it with our library in
# each shell, and once with the installed library. Both must give the same results, except on lines
# that begin with `ours`, which give the reason.
#
#	says STATUS OUTPUT [NAME=VALUE..] FUNCTION ARGUMENT..		output: both streams

# shellcheck source=/dev/null
. "$OCF_FUNCTIONS_DIR/ocf-shellfuncs"
# shellcheck source=/dev/null
. "$OCF_FUNCTIONS_DIR/findif.sh"

calls=0
wrong=0
end='
'

with() { # [NAME=VALUE..] COMMAND..
	while :; do
		case $1 in
		*=*) export "${1?}" ;;
		*) break ;;
		esac
		shift
	done
	"$@"
}

says() {
	local want="$2${2:+$end}:$1" got
	shift 2
	got=$(
		(with "$@") 2>&1
		printf ':%s' $?
	)
	calls=$((calls + 1))
	if [ "$got" = "$want" ]; then return; fi
	wrong=$((wrong + 1))
	printf '%s\n  expected %s\n  got      %s\n' "$*" "$want" "$got"
}

ours() { if [ -z "${INSTALLED:-}" ]; then says "$@"; fi; }

for value in 1 yes YES true TRUE True on ON ja; do says 0 '' ocf_is_true "$value"; done
for value in '' 0 2 no false off y On; do says 1 '' ocf_is_true "$value"; done

says 0 '' ocf_is_decimal 08
says 1 '' ocf_is_decimal ''
says 1 '' ocf_is_decimal -1
says 1 '' ocf_is_decimal 1.5
says 0 '' ocf_is_octal 17
says 1 '' ocf_is_octal 08
says 0 '' ocf_is_hex 0aF
says 1 '' ocf_is_hex 0x1

says 1 '' ocf_version_cmp 1.2.3 1.2.3
says 0 '' ocf_version_cmp 1.2.9 1.2.10
says 2 '' ocf_version_cmp 1.10.0.0.0.1 1.10.0.0.0.0
says 0 '' ocf_version_cmp 1.2 1.2.0
says 0 '' ocf_version_cmp 1.2-1 1.2.1
says 2 '' ocf_version_cmp 2.0-871 2.0-870
says 2 '' ocf_version_cmp 300 2.99
says 2 '' ocf_version_cmp 12beta1 1.2
says 2 '' ocf_version_cmp 1.2+git 1.2
says 2 '' ocf_version_cmp 99999999999999999999 99999999999999999998
says 3 '' ocf_version_cmp v1.2 1.2
says 3 '' ocf_version_cmp 1.2 ''
ours 1 '' ocf_version_cmp 1.08 1.8 # there 0: compared as text
ours 0 '' ocf_version_cmp 1.08 1.9
ours 2 '' ocf_version_cmp 1.010 1.9 # there 0

says 0 '' have_binary ip
says 0 '' have_binary 'ip -4 addr'
says 0 '' have_binary /bin/sh
says 1 '' have_binary no-such-command
says 1 '' have_binary cd
says 1 '' have_binary ocf_log
says 1 '' have_binary /etc
says 1 '' have_binary ''
says 1 '' OCF_TESTER_FAIL_HAVE_BINARY=1 have_binary ip
says 0 '' check_binary ip
ours 5 'ocf-exit-reason:no-such-command: not found; install it on this node' \
	check_binary no-such-command

says 0 '' HA_LOGFACILITY=daemon ocf_run true
says 3 '' HA_LOGFACILITY=daemon ocf_run sh -c 'exit 3'
says 0 '' ocf_run -q echo quiet
# The installed library adds the date, and spaces at the end.
ours 0 'INFO: two words of * lines' ocf_run printf 'two  words\nof *\nlines\n'
ours 3 'ERROR: out err' ocf_run -q sh -c 'echo out; echo err >&2; exit 3'
ours 1 'WARNING: failed with 1: false' ocf_run -warn false
ours 0 'WARNING: 100% of %s' ocf_log warn '100% of %s'
ours 0 'CRIT: it burns' ocf_log crit it burns
says 0 '' ocf_log debug unheard
ours 0 'DEBUG: heard' HA_debug=1 ocf_log debug heard

says 0 'ocf-exit-reason:50% of %s' ocf_exit_reason '50% of %s'
says 0 'ocf-exit-reason:port 80 is taken' ocf_exit_reason 'port %d is %s' 80 taken
says 0 'why: so' OCF_EXIT_REASON_PREFIX='why: ' ocf_exit_reason so

# library.sh sets the action to monitor.
says 0 '' ocf_is_probe
says 1 '' OCF_RESKEY_CRM_meta_interval=10000 ocf_is_probe
says 1 '' __OCF_ACTION=start ocf_is_probe
says 1 '' ocf_is_clone
says 0 '' OCF_RESKEY_CRM_meta_clone_max=0 ocf_is_clone
says 1 '' ocf_is_ms
says 0 '' OCF_RESKEY_CRM_meta_promotable=true ocf_is_ms
says 0 '' OCF_RESKEY_CRM_meta_master_max=1 ocf_is_ms
ours 0 '' OCF_RESKEY_CRM_meta_promoted_max=1 ocf_is_ms # there unknown
says 0 0 ocf_check_level 10
says 0 20 OCF_CHECK_LEVEL=25 ocf_check_level 10 20 30

says 0 paris OCF_RESKEY_CRM_meta_on_node=paris ocf_attribute_target
says 0 host1 OCF_RESKEY_CRM_meta_on_node=box1 OCF_RESKEY_CRM_meta_physical_host=host1 \
	OCF_RESKEY_CRM_meta_container_attribute_target=host ocf_attribute_target
says 0 host2 OCF_RESKEY_CRM_meta_notify_all_uname='box1 box2' \
	OCF_RESKEY_CRM_meta_notify_all_hosts='host1 host2' ocf_attribute_target box2
says 0 box3 OCF_RESKEY_CRM_meta_notify_all_uname='box1 box2' \
	OCF_RESKEY_CRM_meta_notify_all_hosts='host1 host2' ocf_attribute_target box3

says 7 '' ha_pseudo_resource mark monitor
says 3 '' ha_pseudo_resource mark status
says 0 '' ha_pseudo_resource mark start
says 0 '' ha_pseudo_resource mark monitor
says 0 '' ha_pseudo_resource mark stop
says 0 '' ha_pseudo_resource mark stop
says 7 '' ha_pseudo_resource mark monitor
ours 2 'ERROR: ha_pseudo_resource was called without a name' ha_pseudo_resource '' start # there 0

file=$(maketempfile)
says 1 '' ocf_pidfile_status "$file"
echo $$ >"$file"
says 0 '' ocf_pidfile_status "$file"
echo 4194304 >"$file"
says 1 '' ocf_pidfile_status "$file"
echo "$$ and more" >"$file"
says 1 '' ocf_pidfile_status "$file"
says 0 '' rmtempfile "$file"
says 2 '' ocf_pidfile_status "$file"

orphan() { # COMMAND..: its process number; nobody here is its parent
	"$@" >/dev/null 2>&1 &
	echo $!
}
says 0 '' ocf_stop_processes TERM 5 "$(orphan sleep 60)"
pid=$(orphan sh -c 'trap "" TERM; exec sleep 60')
sleep 0.1
ours 0 "INFO: still there 0 s after signal TERM, killing: $pid" ocf_stop_processes TERM 0 "$pid"
sleep 0 &
sleep 0.1
echo $! >"$file"
ours 1 '' ocf_pidfile_status "$file" # there a process runs until its parent has waited for it
rm "$file"

says 0 '' ocf_mkstatedir nobody 750 /var/run/state/deep
says 0 'nobody 750' stat -c '%U %a' /run/state/deep
says 0 '' ocf_mkstatedir root 700 /var/run/state/deep
says 0 'nobody 750' stat -c '%U %a' /run/state/deep
ours 1 'ERROR: /srv/state: not made, as it is not below /var/run' ocf_mkstatedir root 755 /srv/state
says 0 "$HA_VARRUN/$OCF_RESOURCE_INSTANCE" ocf_unique_rundir

says 0 'eth9 netmask 24 broadcast 192.0.2.255' OCF_RESKEY_ip=192.0.2.50 findif
says 0 'eth9 netmask 32 broadcast 192.0.2.255' \
	OCF_RESKEY_ip=192.0.2.50 OCF_RESKEY_cidr_netmask=32 findif
says 0 'eth9 netmask 25 broadcast 192.0.2.9' OCF_RESKEY_ip=192.0.2.50 OCF_RESKEY_cidr_netmask=25 \
	OCF_RESKEY_broadcast=192.0.2.9 findif
says 0 'eth9 netmask 64 broadcast ' OCF_RESKEY_ip=2001:db8::50 findif
says 0 'lo netmask 8 broadcast ' OCF_RESKEY_ip=127.0.0.9 findif
ours 0 'eth9 netmask 24 broadcast 192.0.2.255' OCF_RESKEY_ip=192.0.2.50 \
	OCF_RESKEY_cidr_netmask=255.255.255.0 findif # there with a warning
ours 1 "ERROR: findif: no network of this node has the address '198.51.100.1';\
 give nic and cidr_netmask" \
	OCF_RESKEY_ip=198.51.100.1 findif # behind the gateway
says 0 '' ipcheck_ipv4 192.0.2.1
for value in '' 192.0.2 192.0.2.256 192.0.2.1.1 0.0.0.0; do says 1 '' ipcheck_ipv4 "$value"; done
says 0 '' ipcheck_ipv6 2001:db8::1
says 1 '' ipcheck_ipv6 192.0.2.1

echo "$calls calls, $wrong wrong"
[ "$wrong" -eq 0 ]
