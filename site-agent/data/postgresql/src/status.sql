select is_standby, conninfo, synchronous_names,
    (pg_control_system()).system_identifier,
    extract(epoch from pg_postmaster_start_time())::text started_at,
    -- What a standby has received may end inside a record, and so may a flush that ends a page.
    case when is_standby then pg_last_wal_replay_lsn()
        when (flushed - '0/0') % current_setting('wal_block_size')::int <> 0 then flushed
        else (pg_control_checkpoint()).checkpoint_lsn end - '0/0' durable_offset,
    case when is_standby then 0 else pg_current_wal_lsn() - '0/0' end written_offset,
    coalesce(pg_last_wal_receive_lsn(), '0/0') - '0/0' received_offset,
    (select received_tli from pg_stat_wal_receiver where status = 'streaming') received_timeline,
    ('x' || left(pg_walfile_name(flushed), 8))::bit(32)::bigint primary_timeline,
    is_replay_complete,
    (select json_build_object('alignment', max_data_alignment, 'page_size', wal_block_size,
        'segment_size', bytes_per_wal_segment) from pg_control_init()) wal_layout,
    -- Any other checkpoint follows its redo point, or belongs to a promotion.
    case when is_standby then (select json_build_object('timeline', timeline_id,
            'offset', checkpoint_lsn - '0/0',
            'precedes_replay', checkpoint_lsn = (pg_control_recovery()).min_recovery_end_lsn,
            'archives_received_log', current_setting('archive_mode') = 'always')
        from pg_control_checkpoint()
        where checkpoint_lsn = redo_lsn and timeline_id = prev_timeline_id) end shutdown_checkpoint,
    case when is_standby then pg_is_wal_replay_paused() else false end is_replay_paused,
    current_setting('recovery_min_apply_delay') <> '0' is_replay_delayed,
    exists (select from pg_stat_wal_receiver where status = 'streaming') is_streaming,
    current_setting('restore_command') restore_command,
    current_setting('max_wal_senders')::int max_wal_senders,
    current_setting('listen_addresses') listen_addresses,
    -- A value for only this database or role says nothing about the clients.
    case when current_setting('default_transaction_read_only')::bool then exists (
        select from pg_settings where name = 'default_transaction_read_only'
        and source not in ('database', 'user', 'database user')) else false end is_read_only,
    (select count(*) from pg_stat_get_activity(null) where backend_type = 'client backend')
        >= current_setting('max_connections')::int
            - current_setting('superuser_reserved_connections')::int
            - coalesce(current_setting('reserved_connections', true)::int, 0) is_full,
    current_setting('synchronous_commit') in ('off', 'local') or exists (
        select from pg_db_role_setting, unnest(setconfig) setting
        where setting ~* '^synchronous_commit=(off|local|false|no|0)$') has_local_commits,
    -- Only the checkpointer releases them, and it reads no settings while it syncs files.
    case when not is_standby and synchronous_names = ''
        and pg_conf_load_time() < now() - interval '2 s'
        then exists (select from pg_stat_get_activity(null) where wait_event = 'SyncRep')
        else false end has_unreleased_commits,
    -- A subscription has its own setting, which is off by default.
    (select min(format('%I: ALTER SUBSCRIPTION %I SET (synchronous_commit = on)', datname, subname))
        from pg_subscription join pg_database on pg_database.oid = subdbid
        where subsynccommit ~* '^(off|local|false|no|0)$') subscription_remedy,
    -- `local` is left alone, because somebody has chosen it.
    array(select json_build_array(datname, quote_ident(subname))
        from pg_subscription join pg_database on pg_database.oid = subdbid
        where not is_standby and subsynccommit ~* '^(off|false|no|0)$') async_subscriptions,
    array(select json_build_object('name', application_name,
            'is_streaming', sender.state = 'streaming',
            'sent_offset', sent_lsn - '0/0',
            -- A WAL switch moves the replay to the segment's end, before its padding is sent
            -- or even flushed.
            'replay_offset', case when is_standby or replay_lsn <= sent_lsn then replay_lsn
                when replay_lsn <= pg_current_wal_insert_lsn()
                    and (replay_lsn - '0/0') % (pg_control_init()).bytes_per_wal_segment = 0
                    and replay_lsn - sent_lsn < (pg_control_init()).bytes_per_wal_segment
                then sent_lsn else replay_lsn end - '0/0')
        from pg_stat_get_wal_senders() sender, pg_stat_get_activity(sender.pid)) senders,
    json_build_object('current', current_database(), 'preferred', preferred_database,
        'stray_pids', array(select pid from pg_stat_activity
            where application_name = 'tierce-driver' and usename = session_user
            and pid <> pg_backend_pid() and datname in ('postgres', 'template1')
            and datname is distinct from preferred_database)) maintenance_db
-- `offset 0` evaluates these once, and before the position.
from (select is_standby, conninfo, current_setting('synchronous_standby_names') synchronous_names,
        case when not is_standby then pg_current_wal_flush_lsn() end flushed,
        case when is_standby and conninfo = '' then :replayed_all else false end is_replay_complete,
        (select datname from pg_database, lateral (
                select datallowconn and datconnlimit <> -2 is_open) state
            where datname in ('postgres', 'template1') and (is_open or datname = current_database())
            and pg_database.oid not in (select objid from pg_locks
                -- Any role can take an advisory lock whose keys have the same numbers.
                where locktype = 'object' and classid = 'pg_database'::regclass
                and mode in ('ShareLock', 'AccessExclusiveLock')
                -- A list of all locks is expensive. "C" accepts a statement in any encoding.
                and exists (select from pg_stat_get_activity(null) statement
                    where statement.state = 'active'
                    and lower(statement.query collate "C") like '%database%'))
            order by is_open desc, datname limit 1) preferred_database
    from pg_is_in_recovery() is_standby, current_setting('primary_conninfo') conninfo
    offset 0) server
