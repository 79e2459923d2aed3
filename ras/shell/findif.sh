# shellcheck shell=dash disable=SC2154 # IP2UTIL: ocf-binaries; codes: ocf-returncodes
# Finds the interface for an address, from this node's routes. Agents that manage addresses source
# this file in addition to ocf-shellfuncs.

# Reads OCF_RESKEY_ip, _nic, _cidr_netmask (or _netmask; bits or a dotted quad) and _broadcast. Only
# the first is required. Prints "NIC netmask BITS broadcast ADDRESS". ADDRESS is left out if there
# is no broadcast address.
findif() {
	local ip="${OCF_RESKEY_ip:-}" nic="${OCF_RESKEY_nic:-}" broadcast="${OCF_RESKEY_broadcast:-}"
	local bits="${OCF_RESKEY_cidr_netmask:-${OCF_RESKEY_netmask:-}}" family=inet found dev net source
	case $ip in *:*) family=inet6 ;; esac
	# eth0:web names a label.
	nic=${nic%%:*}
	case $bits in
	*.*)
		if ! bits=$(__ocf_bits_of "$bits"); then
			ocf_log err "findif: this is no netmask; give the number of its bits as cidr_netmask"
			return "$OCF_ERR_GENERIC"
		fi
		;;
	esac

	found=
	if [ -n "$ip" ]; then
		found=$(__ocf_network_of main "$family" "$ip${bits:+/$bits}" "$nic")
		# 127.0.0.0/8 is in no other table.
		if [ -z "$found" ]; then
			found=$(__ocf_network_of local "$family" "$ip${bits:+/$bits}" "$nic" 2>/dev/null)
		fi
	fi
	read -r dev net source <<-END
		$found
	END
	nic=${nic:-$dev} bits=${bits:-$net}
	if [ -z "$ip" ] || [ -z "$nic" ] || [ -z "$bits" ]; then
		ocf_log err "findif: no network of this node has the address '$ip'${nic:+ on $nic};\
 give nic and cidr_netmask"
		return "$OCF_ERR_GENERIC"
	fi
	if [ -z "$broadcast" ] && [ "$family" = inet ] && [ -n "$source" ]; then
		broadcast=$(__ocf_broadcast_of "$nic" "$source")
	fi
	printf '%s netmask %s broadcast %s\n' "$nic" "$bits" "$broadcast"
}

ipcheck_ipv4() {
	local rest="${1:-}." count=0
	while [ -n "$rest" ]; do
		case ${rest%%.*} in
		'' | *[!0-9]* | 0?* | ????*) return 1 ;;
		esac
		if [ "${rest%%.*}" -gt 255 ]; then return 1; fi
		rest=${rest#*.}
		count=$((count + 1))
	done
	[ "$count" -eq 4 ] && [ "${1%%.*}" -ne 0 ]
}

# A rough check of the syntax; `ip` does the exact one.
ipcheck_ipv6() {
	case ${1:-} in
	*[!0-9a-fA-F:]*) return 1 ;;
	*:*:*) return 0 ;;
	*) return 1 ;;
	esac
}

# Prints the device, prefix length and source address of the smallest network that contains the
# address. Networks behind a gateway do not count.
__ocf_network_of() { # TABLE FAMILY ADDRESS[/BITS] NIC
	local nic="$4" all=32 best=-1 answer='' network rest bits dev source
	if [ "$2" = inet6 ]; then all=128; fi
	"$IP2UTIL" -o -f "$2" route list table "$1" match "$3" ${nic:+dev "$nic"} | {
		while read -r network rest; do
			if [ "$network" = local ]; then
				network=${rest%% *}
			fi
			case "$network $rest" in
			default* | *" via "* | broadcast* | multicast* | anycast* | \
				unreachable* | blackhole* | prohibit* | throw*)
				continue
				;;
			esac
			case $network in
			*/*) bits=${network#*/} ;;
			*) bits=$all ;;
			esac
			if [ "$bits" -le "$best" ]; then continue; fi
			__ocf_word_after dev "$rest" && dev=$__OCF_WORD || dev=$nic
			__ocf_word_after src "$rest" && source=$__OCF_WORD || source=
			best=$bits answer="$dev $bits $source"
		done
		printf '%s' "$answer"
	}
}

__ocf_word_after() { # WORD TEXT: sets __OCF_WORD
	__OCF_WORD=" $2 "
	case $__OCF_WORD in *" $1 "*) ;; *) return 1 ;; esac
	__OCF_WORD=${__OCF_WORD#*" $1 "}
	__OCF_WORD=${__OCF_WORD%% *}
}

__ocf_broadcast_of() { # NIC ADDRESS
	"$IP2UTIL" -o -f inet addr show dev "$1" | while read -r _ _ _ address rest; do
		case $address in
		"$2"/*) __ocf_word_after brd "$rest" && printf '%s' "$__OCF_WORD" ;;
		esac
	done
}

__ocf_bits_of() { # DOTTED QUAD
	local rest="$1." bits=0 before=0 add
	while [ -n "$rest" ]; do
		case ${rest%%.*} in
		255) add=8 ;;
		254) add=7 ;;
		252) add=6 ;;
		248) add=5 ;;
		240) add=4 ;;
		224) add=3 ;;
		192) add=2 ;;
		128) add=1 ;;
		0) add=0 ;;
		*) return 1 ;;
		esac
		# A one bit must not follow a zero bit.
		if [ "$add" -gt 0 ] && [ "$bits" -ne "$before" ]; then return 1; fi
		bits=$((bits + add)) before=$((before + 8))
		rest=${rest#*.}
	done
	[ "$before" -eq 32 ] && printf '%s' "$bits"
}
