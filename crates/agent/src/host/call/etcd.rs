//! Reads from etcd, as its administrator.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use config::ports::ETCD_CLIENT;
use futures_util::future::join_all;
use prost::Message;
use store::etcd::api::{Api, RangeRequest, RangeResponse};
use tonic::Code;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};

use super::{Refusal, within};
use crate::call::{EtcdRead, Members, Status};
use crate::component::{Authority, Shared};
use crate::host::run::MOST_OUTPUT;
use crate::layout::{self, ETCD_ADMIN};

const RETRY_DELAY: Duration = Duration::from_millis(200);

pub(super) async fn read(read: &EtcdRead, timeout: Duration) -> Result<String> {
    let own = &format!("https://127.0.0.1:{ETCD_CLIENT}");
    // The request's only field asks for a linearizable list.
    let members = call::<Members>(own, "/etcdserverpb.Cluster/MemberList", true, timeout);
    let range = async |url: &str, key: &str, range_end| {
        let request = RangeRequest {
            key: key.into(),
            range_end,
            ..RangeRequest::default()
        };
        call::<RangeResponse>(url, "/etcdserverpb.KV/Range", request, timeout).await
    };
    let output = match read {
        EtcdRead::Members => serde_json::to_vec(&members.await?)?,
        EtcdRead::Status => {
            let status: Status = call(own, "/etcdserverpb.Maintenance/Status", (), timeout).await?;
            serde_json::to_vec(&status)?
        }
        EtcdRead::Health => {
            let Members { members } = members.await?;
            let urls = members.iter().flat_map(|member| &member.clients);
            let checks =
                urls.map(async |url| (url, range(url, "health", Vec::new()).await.is_ok()));
            serde_json::to_vec(&BTreeMap::from_iter(join_all(checks).await))?
        }
        EtcdRead::Value(key) => {
            let entry = range(own, key, Vec::new()).await?.kvs.pop();
            entry.unwrap_or_default().value
        }
        EtcdRead::Prefix(prefix) => {
            // No UTF-8 text has this byte.
            let end = [prefix.as_bytes(), &[0xff]].concat();
            let entries = range(own, prefix, end).await?.kvs.into_iter();
            Vec::from_iter(entries.flat_map(|entry| [entry.key, entry.value])).join(&b'\n')
        }
    };
    Ok(String::from_utf8_lossy(&output).into_owned())
}

/// Retries while the member is unavailable, as during a restart or an election.
async fn call<T: Message + Default + 'static>(
    url: &str,
    method: &'static str,
    request: impl Message + Clone + 'static,
    timeout: Duration,
) -> Result<T> {
    let read = |path: &str| fs::read(path).with_context(|| format!("cannot read {path}"));
    let ca = read(layout::shared(Shared::AuthorityCertificate(
        Authority::Etcd,
    )))?;
    let [certificate, key] = ["crt", "key"].map(|suffix| read(&format!("{ETCD_ADMIN}.{suffix}")));
    let endpoint = Endpoint::from_shared(url.to_owned())?;
    let host = endpoint.uri().host().unwrap_or_default();
    let tls = ClientTlsConfig::new()
        .domain_name(host.trim_matches(['[', ']']))
        .ca_certificate(Certificate::from_pem(ca))
        .identity(Identity::from_pem(certificate?, key?));
    let api = Api::new(endpoint.tls_config(tls)?.connect_lazy(), MOST_OUTPUT);
    let last_retry = Instant::now() + timeout / 2;
    within(timeout, async {
        loop {
            let status = match api.unary(method, request.clone()).await {
                Ok(response) => return Ok(response),
                Err(status) => status,
            };
            if status.code() != Code::Unavailable || Instant::now() > last_retry {
                bail!(Refusal(
                    status.code().into(),
                    format!("{url}: {}", status.message())
                ));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    })
    .await
}
