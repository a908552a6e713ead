//! One stream of a client of HTTP/2 or HTTP/3: decided, forwarded, answered.

use std::task::{Context, Waker};

use bytes::BytesMut;
use config::route::UpstreamProtocol;
use http::request::Parts;

use super::adapters::{Http1Endpoint, Http2Endpoint, http2_endpoint};
use super::client::Client;
use super::decide::decide;
use super::edits::Message;
use super::exchange::{Exchange, Failed};
use super::failure::Failure;
use super::h2_request::{authority, fields, framing, path, request_line, write_head};
use super::log::Transaction;
use super::peer::{ClientStream, Facts, Request};
use super::policy;
use super::respond::Answer;
use crate::wire::http1::head::Framing;
use crate::worker::Worker;

/// Room for a usual request head.
const HEAD_BYTES: usize = 1024;

/// Serves one stream.
pub(super) async fn serve<S: ClientStream>(
    parts: &Parts,
    stream: &mut S,
    client: &Client,
    worker: &Worker,
) {
    let mut log = Transaction::begin(S::PROTOCOL);
    match forward(parts, stream, client, worker, &mut log).await {
        Ok(()) => {}
        Err(Failed::Answer(answer)) => respond(answer, stream, worker, &mut log),
        Err(Failed::Abort(failure)) => stream.abort(&failure, worker),
    }
    log.end(worker);
}

/// Sends one of the router's own responses.
pub(super) fn respond(
    answer: Answer,
    stream: &mut impl ClientStream,
    worker: &Worker,
    log: &mut Transaction,
) {
    let (head, body) = answer.to_response(worker, log.edits.as_deref());
    log.answered(worker, answer, body.len());
    stream.answer(head, body);
}

async fn forward(
    parts: &Parts,
    stream: &mut impl ClientStream,
    client: &Client,
    worker: &Worker,
    log: &mut Transaction,
) -> Result<(), Failed> {
    let snapshot = worker.snapshot();
    let settings = worker.settings();
    if settings.access_log {
        log.asked(client, request_line(parts));
    }
    log.identify(&settings, client, fields(&parts.headers));

    let authority = authority(parts)?;
    let framing = framing(parts, stream.is_request_complete())?;
    if let Framing::Length(length) = framing {
        stream.expect_length(length);
    }
    let path = path(parts)?;
    let address = log.client_address(&settings, client, fields(&parts.headers))?;
    let target = decide(&snapshot, &client.certificate, authority.name)?;
    let gate = log.routed(target, authority.name, &client.socket, worker);
    // Its cancellation may have arrived with it.
    if stream
        .poll_gone(&mut Context::from_waker(Waker::noop()))
        .is_ready()
    {
        log.failed(&Failure::ClientGone);
        return Err(Failed::Abort(Failure::ClientGone));
    }
    let (admitted, settings) = policy::admit(&gate, settings, target, address, framing)?;
    let rule = &client.share_rule(&target.host);
    drop(snapshot);
    stream.admitted();
    let (upstream, settings) = (&gate.upstream, &settings);
    let mut request = Request {
        worker,
        client,
        rule,
        gate: &gate,
        settings,
        timer: &worker.timers.timer(),
        facts: Facts::new(
            &parts.method,
            fields(&parts.headers),
            framing,
            address,
            authority.port,
        ),
        admission: None,
    };
    let forwarding = client.forwarding(address, authority.text);
    if upstream.protocol == UpstreamProtocol::Http2
        || upstream.is_tls()
            && http2_endpoint::is_grpc(parts)
            && Box::pin(worker.pools.offers_http2(&gate, settings)).await
    {
        request.facts.is_grpc = http2_endpoint::is_grpc(parts);
        // Boxed, so that the usual stream's task stays small.
        return Box::pin(async {
            let (method, fields) = (parts.method.clone(), fields(&parts.headers));
            let mut head = http2_endpoint::head(
                method,
                path,
                fields,
                framing,
                &forwarding,
                upstream.is_tls(),
            )?;
            if let Some(edits) = &log.edits {
                edits.apply_to_map(Message::Request, &mut head.headers);
            }
            let mut exchange = Exchange::new(&request, stream, log);
            exchange.run::<Http2Endpoint>(&head, admitted).await
        })
        .await;
    }
    let mut head = BytesMut::with_capacity(HEAD_BYTES);
    write_head(parts, path, framing, &forwarding, &mut head);
    if let Some(edits) = &log.edits {
        edits.apply_to_head(Message::Request, &mut head, 0);
    }
    let mut exchange = Exchange::new(&request, stream, log);
    exchange.run::<Http1Endpoint<'_>>(&head, admitted).await
}
