//! Which responses of S3 are retried.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use kv_cli_runtime::Exit;

use super::*;
use crate::place::Place;
use crate::retry::RETRY_PERIOD;

const LISTING: &str = "<ListBucketResult><CommonPrefixes><Prefix>a/b/</Prefix></CommonPrefixes></ListBucketResult>";

/// A server on loopback. `respond` gets the number and the head of each request, which must have no body.
fn serve(respond: impl Fn(usize, &str) -> String + Send + Sync + 'static) -> Place {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let builder = AmazonS3Builder::new()
        .with_endpoint(format!("http://{}", listener.local_addr().unwrap()))
        .with_client_options(ClientOptions::new().with_allow_http(true).with_no_system_certificates(true))
        .with_access_key_id("test")
        .with_secret_access_key("test")
        .with_bucket_name("backups");
    let respond = Arc::new(respond);
    thread::spawn(move || {
        for (number, mut client) in listener.incoming().flatten().enumerate() {
            let lines = BufReader::new(&client).lines().map_while(Result::ok);
            let head = String::from_iter(lines.take_while(|line| !line.is_empty()));
            let respond = respond.clone();
            thread::spawn(move || client.write_all(respond(number, &head).as_bytes()));
        }
    });
    Place { store: Arc::new(S3Store::new(builder).unwrap()), path: "s3://backups/a".into() }
}

fn response(status: u16, body: &str) -> String {
    format!("HTTP/1.1 {status} Status\r\netag: 1\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

fn refusal(status: u16, code: &str) -> String {
    response(status, &format!("<Error><Code>{code}</Code><Message>injected</Message></Error>"))
}

#[tokio::test]
async fn a_passing_fault_is_retried() {
    let whole = response(200, LISTING);
    for fault in [
        refusal(400, "RequestTimeout"),
        refusal(503, "SlowDown"),
        response(429, ""),
        response(502, "<html>"),
        whole[..whole.len() - 20].into(),
        String::new(),
    ] {
        let shown = fault.clone();
        let place = serve(move |number, _| if number % 2 == 0 { fault.clone() } else { response(200, LISTING) });
        assert_eq!(place.list().await.expect(&shown).directories.len(), 1);
        assert_eq!(place.read("file", None).await.expect(&shown).unwrap(), LISTING);
        place.write("file", Bytes::new()).await.expect(&shown);
    }
}

#[tokio::test]
async fn only_an_outage_has_an_exit_code_that_the_schedules_retry() {
    let began = Instant::now();
    let outage = serve(|_, _| refusal(503, "ServiceUnavailable")).delete("file").await.unwrap_err();
    assert!(outage.exit() == Exit::CannotConnect && began.elapsed() >= RETRY_PERIOD, "{outage}");
    let denied = serve(|number, _| if number == 0 { refusal(403, "AccessDenied") } else { response(204, "") });
    assert_eq!(denied.delete("file").await.unwrap_err().exit(), Exit::Usage);
}

#[tokio::test]
async fn an_upload_works_whether_a_checksum_is_required_or_rejected() {
    for is_required in [true, false] {
        let place = serve(move |_, head| match head.contains("x-amz-checksum-") == is_required {
            true => response(200, ""),
            false => refusal(400, "InvalidRequest"),
        });
        for name in ["first", "second"] {
            place.write(name, Bytes::new()).await.unwrap();
        }
    }
}

#[tokio::test]
async fn an_unanswered_request_is_repeated() {
    let place = serve(|number, _| {
        if number % 2 == 0 {
            thread::sleep(REQUEST_TIMEOUT);
        }
        response(200, LISTING)
    });
    let all = async {
        place.write("file", Bytes::new()).await?;
        place.read("file", None).await?;
        place.list().await?;
        place.delete("file").await
    };
    timeout(REQUEST_TIMEOUT / 10, all).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_slow_service_gets_more_time() {
    let place = serve(|_, _| {
        thread::sleep(RESPONSE_TIMEOUT * 3 / 2);
        response(200, LISTING)
    });
    place.list().await.unwrap();
}

#[tokio::test]
async fn a_listing_continues_at_the_page_that_failed() {
    let place = serve(|number, head| {
        let token = head.split_once("continuation-token=").map(|(_, rest)| &rest[..1]);
        let page: u8 = token.map_or(0, |token| token.parse().unwrap());
        let next =
            if page < 4 { format!("<NextContinuationToken>{}</NextContinuationToken>", page + 1) } else { "".into() };
        let listing = LISTING.replace("a/b/", &format!("a/{page}/")).replace("</List", &format!("{next}</List"));
        if number % 3 == 2 { refusal(503, "SlowDown") } else { response(200, &listing) }
    });
    assert_eq!(place.list().await.unwrap().directories.len(), 5);
}
