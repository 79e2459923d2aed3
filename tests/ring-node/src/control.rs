//! The node's control socket, which takes one request line per connection.

use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tierce_ring::Guarantee;
use tierce_transport::Message;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};

use crate::config::NodeConfig;
use crate::{BoxError, RingNode, load, print};

const HELP: &str = "\
status                  shows the ring, the links and any problems
send TEXT               sends a message to all nodes
ping SIZE COUNT GAP_US  measures delivery latency, one message at a time
flood SIZE SECONDS      measures throughput
seen                    shows delivery counts and a hash of the delivery order
reload                  reloads the config file
leave                   leaves the ring
";
const MAX_REQUEST_BYTES: u64 = 4_096;

pub(crate) async fn serve_control_socket(node: Rc<RingNode>, control: PathBuf) {
    // Remove the socket file that a killed node may have left, because binding would fail on it.
    let _ = std::fs::remove_file(&control);
    let listener = match UnixListener::bind(&control) {
        Ok(listener) => listener,
        Err(bind_error) => {
            return tracing::error!(control = %control.display(), %bind_error, "cannot bind the \
                 control socket");
        }
    };
    while let Ok((stream, _)) = listener.accept().await {
        let node = Rc::clone(&node);
        tokio::task::spawn_local(async move {
            if let Err(error) = handle_connection(&node, stream).await {
                tracing::warn!(%error, "control request failed");
            }
        });
    }
}

async fn handle_connection(node: &RingNode, mut stream: UnixStream) -> Result<(), BoxError> {
    let mut request = String::new();
    BufReader::new((&mut stream).take(MAX_REQUEST_BYTES)).read_line(&mut request).await?;
    let response = match handle_request(node, request.trim()).await {
        Ok(response) => response,
        Err(error) => format!("error={:?}\n", error.to_string()),
    };
    stream.write_all(response.as_bytes()).await?;
    Ok(())
}

async fn handle_request(node: &RingNode, request: &str) -> Result<String, BoxError> {
    match request.split(' ').collect::<Vec<_>>()[..] {
        ["status"] => Ok(print::format_status(&node.membership.status().await?)),
        ["send", ..] => {
            let payload = Bytes::copy_from_slice(request["send".len()..].trim().as_bytes());
            let message = Message { group: None, payload, guarantee: Guarantee::Safe };
            Ok(format!("tag={}\n", node.membership.submit(message).await?))
        }
        ["ping", size, count, gap] => {
            let gap = Duration::from_micros(gap.parse()?);
            load::measure_latency(node, size.parse()?, count.parse()?, gap).await
        }
        ["flood", size, seconds] => {
            load::measure_throughput(node, size.parse()?, Duration::from_secs_f64(seconds.parse()?))
                .await
        }
        ["seen"] => Ok(node.delivery_stats.format_summary()),
        ["reload"] => {
            node.membership
                .reconfigure(NodeConfig::load(&node.config_path)?.build_transport_settings()?)
                .await?;
            Ok("done=1\n".to_owned())
        }
        ["leave"] => {
            node.membership.leave().await;
            Ok("done=1\n".to_owned())
        }
        _ => Ok(HELP.to_owned()),
    }
}
