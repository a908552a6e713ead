//! Calls etcd, as its administrator.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use config::ports::ETCD_CLIENT;
use futures_util::future::{join_all, try_join_all};
use prost::Message;
use store::etcd::api::{
    Api, AuthRoleGrantPermissionRequest, MemberListResponse, Permission, PermissionType,
    RangeRequest, RangeResponse, StatusResponse,
};
use tonic::Code;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};

use super::{Refusal, within};
use crate::call::{EtcdRead, EtcdRestriction};
use crate::component::{Authority, Shared};
use crate::host::run::MOST_OUTPUT;
use crate::layout::{self, ETCD_ADMIN};

const RETRY_DELAY: Duration = Duration::from_millis(200);

pub(super) async fn read(read: &EtcdRead, timeout: Duration) -> Result<String> {
    let own = &format!("https://127.0.0.1:{ETCD_CLIENT}");
    // The request's only field asks for a linearizable list.
    let members =
        call::<MemberListResponse>(own, "/etcdserverpb.Cluster/MemberList", true, timeout);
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
            let status: StatusResponse =
                call(own, "/etcdserverpb.Maintenance/Status", (), timeout).await?;
            serde_json::to_vec(&status)?
        }
        EtcdRead::Health => {
            let MemberListResponse { members } = members.await?;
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

/// Each key gets a permission of its own: a range would include the keys that only start like them.
pub(super) async fn restrict(restriction: &EtcdRestriction, timeout: Duration) -> Result<String> {
    let EtcdRestriction { role, prefix, keys } = restriction;
    let url = &format!("https://127.0.0.1:{ETCD_CLIENT}");
    let api = &connect(url)?;
    let grant = async |kind: PermissionType, key: &[u8], range_end: &[u8]| {
        let permission = Permission {
            kind: kind.into(),
            key: key.to_vec(),
            range_end: range_end.to_vec(),
        };
        let request = AuthRoleGrantPermissionRequest {
            role: role.clone(),
            permission,
        };
        send::<()>(
            api,
            url,
            "/etcdserverpb.Auth/RoleGrantPermission",
            request,
            timeout,
        )
        .await
    };
    let mut keys = Vec::from_iter(keys.iter().map(|it| format!("{prefix}{it}").into_bytes()));
    keys.sort();
    for key in &keys {
        grant(PermissionType::ReadWrite, key, &[]).await?;
    }
    let start = prefix.as_bytes().to_vec();
    let end = format!("{}0", prefix.trim_end_matches('/')).into_bytes();
    // It replaces an earlier permission for the same range.
    grant(PermissionType::Read, &start, &end).await?;
    let starts = [start]
        .into_iter()
        .chain(keys.iter().map(|it| [it, &b"\0"[..]].concat()));
    let gaps = starts.zip(keys.iter().chain([&end])).map(|(key, end)| {
        // A `DeleteRangeRequest` starts with the same two fields.
        let request = RangeRequest {
            key,
            range_end: end.clone(),
            ..RangeRequest::default()
        };
        send::<()>(api, url, "/etcdserverpb.KV/DeleteRange", request, timeout)
    });
    try_join_all(gaps).await.map(|_| String::new())
}

async fn call<T: Message + Default + 'static>(
    url: &str,
    method: &'static str,
    request: impl Message + Clone + 'static,
    timeout: Duration,
) -> Result<T> {
    send(&connect(url)?, url, method, request, timeout).await
}

fn connect(url: &str) -> Result<Api> {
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
    Ok(Api::new(
        endpoint.tls_config(tls)?.connect_lazy(),
        MOST_OUTPUT,
    ))
}

/// Retries while the member is unavailable, as during a restart or an election.
async fn send<T: Message + Default + 'static>(
    api: &Api,
    url: &str,
    method: &'static str,
    request: impl Message + Clone + 'static,
    timeout: Duration,
) -> Result<T> {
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
