//! Stands between `pg_rewind` and its source, and leaves files out of the source's file list.
//!
//! `pg_rewind` copies the source's whole `pg_wal`, and has no option against that. A relay of bytes
//! could not look into TLS. So this one answers on a private socket, and passes each statement on.

use std::ops::RangeInclusive;

use bytes::BufMut as _;
use tierce_driver_api::{Context as _, Result, bail};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufStream};
use tokio::net::UnixStream;

use super::source::{Row, SourceSession, read_row, text_literal};

/// The major versions whose statements the relay knows.
pub(super) const KNOWN_VERSIONS: RangeInclusive<u32> = 15..=18;

const BYTEA: u32 = 17;
const INT8: u32 = 20;
const TEXT: u32 = 25;

struct Client(BufStream<UnixStream>);

impl Client {
    async fn receive_body(&mut self) -> Result<Vec<u8>> {
        let mut body = vec![0; self.0.read_u32().await?.saturating_sub(4) as usize];
        self.0.read_exact(&mut body).await?;
        Ok(body)
    }

    async fn send(&mut self, tag: u8, body: &[u8]) -> Result<()> {
        self.0.write_u8(tag).await?;
        self.0.write_u32(body.len() as u32 + 4).await?;
        Ok(self.0.write_all(body).await?)
    }

    async fn send_ready(&mut self) -> Result<()> {
        self.send(b'Z', b"I").await?;
        Ok(self.0.flush().await?)
    }

    async fn send_description(&mut self, types: &[u32], is_binary: bool) -> Result<()> {
        let mut body = Vec::new();
        body.put_u16(types.len() as u16);
        for oid in types {
            body.put_bytes(0, 7); // no name, table or column
            body.put_u32(*oid);
            body.put_bytes(0xFF, 6); // no size or modifier
            body.put_u16(is_binary.into());
        }
        self.send(b'T', &body).await
    }

    async fn send_rows(
        &mut self,
        source: &mut SourceSession,
        sql: &str,
        mut is_wanted: impl FnMut(&Row) -> bool,
    ) -> Result<()> {
        source.start_query(sql).await?;
        while let Some(row) = source.next_row().await? {
            if is_wanted(&row) {
                self.send(b'D', &encode_row(&row)).await?;
            }
        }
        self.send(b'C', b"SELECT\0").await
    }
}

/// Serves one client until it leaves. `is_listed` gets paths relative to the data directory.
pub(super) async fn serve(
    stream: UnixStream,
    source: &mut SourceSession,
    mut is_listed: impl FnMut(&str) -> bool,
) -> Result<()> {
    let mut client = Client(BufStream::new(stream));
    client.receive_body().await?;
    client.send(b'R', &[0; 4]).await?;
    client.send_ready().await?;
    let mut prepared = std::collections::BTreeMap::new();
    while let Ok(tag) = client.0.read_u8().await {
        let body = client.receive_body().await?;
        let mut fields = body.splitn(3, |byte| *byte == 0);
        let [first, second, mut rest] = [(); 3].map(|()| fields.next().unwrap_or_default());
        match tag {
            b'Q' => {
                answer_query(&mut client, source, str::from_utf8(first)?, &mut is_listed).await?;
                client.send_ready().await?;
            }
            b'P' => {
                prepared.insert(first.to_vec(), str::from_utf8(second)?.to_owned());
                client.send(b'1', b"").await?;
            }
            // Bind also answers the Describe and the Execute, which libpq always sends after it.
            b'B' => {
                let mut sql = prepared.get(second).context("unknown statement")?.clone();
                rest = rest.strip_prefix(&[0, 0]).context("pg_rewind sends binary parameters")?;
                let parameters = read_row(&mut rest).await?.unwrap_or_default();
                for (number, value) in (1..).zip(parameters.iter().flatten()) {
                    sql = sql.replace(&format!("${number}"), &text_literal(value));
                }
                // It reads either one whole file, or chunks of many.
                let types: &[_] =
                    if parameters.len() == 1 { &[BYTEA] } else { &[TEXT, INT8, BYTEA] };
                client.send(b'2', b"").await?;
                client.send_description(types, true).await?;
                client.send_rows(source, &sql, |_| true).await?;
            }
            b'S' => client.send_ready().await?,
            b'D' | b'E' | b'X' => {}
            _ => bail!("pg_rewind has sent the unknown message {:?}", char::from(tag)),
        }
    }
    Ok(())
}

/// A simple query expects text, which is the same in both formats.
async fn answer_query(
    client: &mut Client,
    source: &mut SourceSession,
    sql: &str,
    is_listed: &mut impl FnMut(&str) -> bool,
) -> Result<()> {
    let sql = match sql.split_once(' ') {
        Some(("SET", _)) => {
            source.send(sql).await?;
            return client.send(b'C', b"SET\0").await;
        }
        Some(("WITH", _)) => {
            let sql = format!(
                "select path, size::text, left(is_folder::text, 1), target
                 from ({sql}) file(path, size, is_folder, target)"
            );
            let is_wanted = |row: &Row| match row.first() {
                Some(Some(path)) => is_listed(&String::from_utf8_lossy(path)),
                _ => true,
            };
            client.send_description(&[TEXT; 4], false).await?;
            return client.send_rows(source, &sql, is_wanted).await;
        }
        Some(("SHOW", name)) => format!("select current_setting('{name}')"),
        _ => format!("select ({})::text", sql.trim_end_matches(';')),
    };
    client.send_description(&[TEXT], false).await?;
    client.send_rows(source, &sql, |_| true).await
}

fn encode_row(row: &Row) -> Vec<u8> {
    let mut body = Vec::new();
    body.put_u16(row.len() as u16);
    for value in row {
        body.put_u32(value.as_ref().map_or(u32::MAX, |value| value.len() as u32));
        body.put_slice(value.as_deref().unwrap_or_default());
    }
    body
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzzed_row_survives_the_relay() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let parse = |mut bytes: &[u8]| runtime.block_on(read_row(&mut bytes)).ok().flatten();
        let row = vec![Some(b"base/1/2".to_vec()), None, Some(Vec::new())];
        let samples = [encode_row(&row)];
        assert_eq!(parse(&samples[0]), Some(row));
        bolero::check!().for_each(|bytes: &[u8]| {
            for input in tierce_tests::fuzz::raw_and_mutated(&samples, bytes) {
                if let Some(row) = parse(&input) {
                    assert_eq!(parse(&encode_row(&row)), Some(row));
                }
            }
        });
    }
}
