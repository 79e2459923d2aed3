-- Selects the GTID position of a snapshot, and then one row for each table in that snapshot: its
-- name, a checksum of its rows, and the name and checksum of each column.
--
-- CHECKSUM TABLE would depend on the row format and on the server's version. Sequences and most
-- tables in `mysql` have no snapshot.
begin not atomic
  declare checksum_query longtext charset utf8mb4;
  set transaction isolation level repeatable read;
  start transaction read only, with consistent snapshot;
  -- Only the snapshot's own session sees its position in these variables.
  select binlog_gtid_pos(
    max(if(variable_name = 'binlog_snapshot_file', variable_value, null)),
    max(if(variable_name = 'binlog_snapshot_position', variable_value, null)))
  from information_schema.session_status;
  for t in (
    select table_schema db, table_name tab, table_type = 'SYSTEM VERSIONED' is_versioned,
      concat('`', replace(table_schema, '`', '``'), '`.`', replace(table_name, '`', '``'), '`')
        quoted_name
    from information_schema.tables
    where engine = 'InnoDB' and table_type <> 'SEQUENCE' and table_schema <> binary 'mysql'
  ) do
    select concat(
      'select ', quote(concat(t.db, '.', t.tab)), ', concat(count(*), '' '', ',
      -- A current row becomes history if the two servers disagree on the last time stamp.
      if(t.is_versioned, concat('(select count(*) from ', t.quoted_name, '), '' '', '), ''),
      'ifnull(sum(cast(conv(left(md5(concat_ws('','', '''', ',
      group_concat(crc order by ordinal_position), ')), 15), 16, 10) as unsigned)), 0)), ',
      group_concat(quote(column_name), ', sum(', crc, ')' order by ordinal_position),
      ' from ', t.quoted_name, if(t.is_versioned, ' for system_time all', ''))
    into checksum_query
    from (
      select column_name, ordinal_position, concat('ifnull(crc32(', case
        -- A virtual column stores nothing, and may depend on the time.
        when extra like 'VIRTUAL%' then '0'
        -- A replica stamps a cascaded change with its own time.
        when generation_expression in ('ROW START', 'ROW END') then '0'
        -- The text of these types is ambiguous or rounded.
        when data_type in ('enum', 'set') then concat('concat(', col, ' + 0, hex(', col, '))')
        when data_type in ('float', 'double') then concat(col, ' + 0e0')
        when data_type = 'year' then concat('year(', col, ')')
        else col end, '), -1)') crc
      from (
        select column_name, ordinal_position, data_type, extra, generation_expression,
          concat('`', replace(column_name, '`', '``'), '`') col
        from information_schema.columns where table_schema = t.db and table_name = t.tab
      ) quoted
    ) hashed;
    execute immediate checksum_query;
  end for;
  rollback;
end
