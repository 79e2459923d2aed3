# shellcheck shell=sh
# Prepares PostgreSQL for the ordinary day. Only a server that accepts writes sends a heartbeat.
printf 'host all postgres 10.0.%s.254/32 trust\n' 0 1 >>/etc/postgresql/17/main/pg_hba.conf
systemctl enable --now postgresql
[ "$(uname -n)" = paris ] || exit 0 # the set-up refuses a standby that has a table
cd / && runuser -u postgres -- psql -v ON_ERROR_STOP=1 <<'END'
create table writes (id bigint);
create function heartbeat() returns void language plpgsql as $$ begin
	if not pg_is_in_recovery() then
		copy (select extract(epoch from pg_postmaster_start_time()))
		to program 'exec bash -c ''read -r line; echo "$line" >/dev/udp/10.0.1.254/514''';
	end if;
end $$;
END
