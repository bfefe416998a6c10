//! Error replies for clients that connect to the wrong port.

use kv_config::NodeConfig;
use kv_wire::servers::split_address;
use kv_wire::stranger::Protocol;

/// The reply, in the client's `protocol`, from a port that speaks `here`.
pub fn answer(node: &NodeConfig, here: Protocol, protocol: Protocol) -> Vec<u8> {
    let (listen, key) = match protocol {
        Protocol::Native => (Some(&node.listen), "listen"),
        Protocol::Http | Protocol::Tls => (node.http.listen.as_ref(), "http.listen"),
        Protocol::Redis => (node.resp.listen.as_ref(), "resp.listen"),
    };
    let advice = match listen.and_then(|listen| split_address(listen).ok()) {
        _ if protocol == Protocol::Tls => "TLS is disabled; set tls in the node's configuration".into(),
        Some((_, port)) => format!("{protocol} is served on port {port}"),
        None => format!("{protocol} is disabled; set {key} in the node's configuration"),
    };
    let message = format!("This port of a KV node speaks {here}; {advice}.");
    match protocol {
        // Native clients recognize a Redis error and report the protocol mismatch themselves.
        Protocol::Native | Protocol::Redis => format!("-ERR {message}\r\n"),
        // TLS clients recognize a plain HTTP response and report it.
        Protocol::Http | Protocol::Tls => format!(
            "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{message}\n",
            message.len() + 1
        ),
    }
    .into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(node: &NodeConfig, protocol: Protocol) -> String {
        String::from_utf8(answer(node, Protocol::Native, protocol)).unwrap()
    }

    #[test]
    fn the_reply_names_the_right_port_in_the_clients_protocol() {
        let mut node = NodeConfig::default();
        let (here, redis) = (Protocol::Native, Protocol::Redis);
        let advice = "is disabled; set resp.listen in the node's configuration";
        assert_eq!(message(&node, redis), format!("-ERR This port of a KV node speaks {here}; {redis} {advice}.\r\n"));
        node.http.listen = Some("0.0.0.0:8098".into());
        let http = message(&node, Protocol::Http);
        let (head, body) = http.split_once("\r\n\r\n").unwrap();
        assert!(body.ends_with("; HTTP is served on port 8098.\n"), "{body}");
        assert!(head.starts_with("HTTP/1.1 400 ") && head.contains(&format!("Content-Length: {}", body.len())));
        assert!(message(&node, Protocol::Tls).contains("TLS is disabled; set tls"));
    }
}
