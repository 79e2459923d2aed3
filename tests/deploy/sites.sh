# shellcheck shell=bash
# Two real sites for the test of an arbitrator at 127.0.0.1:9930. The caller provides private
# namespaces, an empty /mnt as the working directory, and the programs in PATH.

export TIERCE_CONFIG=/mnt/paris.toml

eventually() {
	local until=$((SECONDS + 120))
	until "$@" >last.log 2>&1; do
		[ $SECONDS -lt $until ] || return 1
		sleep 0.3
	done
}
invitation() { tierce invite "$1" 2>invite.log | sed -n 's/.*tierce join //p'; }
grant() { eventually tierce tickets grant web --to paris --yes; }
await_arbitrator() { eventually curl --fail --noproxy '*' http://127.0.0.1:9464/healthz; }

start_sites() {
	for site in paris:9931 rome:9932; do
		cat >"${site%:*}.toml" <<-END
			tenant = "acme"
			site = "${site%:*}"
			data = "/mnt/${site%:*}"
			listen = "127.0.0.1:${site#*:}"
			profile = "lan"
			guard = { last-resort = "off" }
			ticket = [{ name = "web" }]
			member = [
			  { name = "paris", role = "site", addresses = ["127.0.0.1:9931"] },
			  { name = "rome", role = "site", addresses = ["127.0.0.1:9932"] },
			  { name = "third", role = "arbitrator", addresses = ["127.0.0.1:9930"] },
			]
		END
	done
	tierce init --no-start >init.log 2>&1
	tierce-agent run --config paris.toml >paris.log 2>&1 &
	eventually test -S paris/control.sock
	invitation rome | TIERCE_CONFIG=/mnt/rome.toml tierce join --no-start - >join.log 2>&1
	tierce-agent run --config rome.toml >rome.log 2>&1 &
	rome=$!
}

# From here on, each decision needs the arbitrator's vote.
stop_rome_and_revoke() {
	kill "$rome"
	wait "$rome"
	eventually tierce tickets revoke web --yes
}
