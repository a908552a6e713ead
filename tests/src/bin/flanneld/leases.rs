//! What hosts tell each other through etcd: a key for each subnet, which ends with a lease of a day.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use registry::store::Range;
use registry::store::etcd::api::{
    Api, Compare, Comparison, DeleteRangeRequest, EventType, KeyValue, Operation, PutRequest,
    RangeRequest, RangeResponse, RequestOp, Target, TxnRequest, WatchCreateRequest, WatchStream,
};
use tokio::time::sleep;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use crate::flags::Flags;
use crate::network::{Network, Peer, Subnet};

const TTL: Duration = Duration::from_secs(24 * 3600);

/// How long before its end a lease is renewed.
const MARGIN: Duration = Duration::from_secs(3600);

/// Bytes: there is a key for each host.
const LARGEST_ANSWER: usize = 4 * 1024 * 1024;

/// How often another host may take the subnet that we were about to take.
const RACES: usize = 10;

#[derive(Clone)]
pub(crate) struct Leases {
    etcd: Api,
    prefix: String,
}

/// Something that happened to a subnet.
#[derive(Debug)]
pub(crate) enum Change {
    Taken(Subnet, Peer),
    Gone(Subnet),
    /// etcd no longer has the revision at which the watch was to resume.
    Compacted,
}

pub(crate) struct Changes {
    stream: WatchStream,
    ready: Vec<Change>,
    /// That of the last event.
    pub(crate) revision: i64,
}

impl Leases {
    pub(crate) fn new(flags: &Flags) -> Result<Self> {
        let timeout = Duration::from_secs(5);
        let mut tls = ClientTlsConfig::new();
        if let (Some(certificate), Some(key)) = (&flags.certificate, &flags.key) {
            let read = |path| std::fs::read(path).with_context(|| format!("read {path:?}"));
            tls = tls.identity(Identity::from_pem(read(certificate)?, read(key)?));
            if let Some(authority) = &flags.authority {
                tls = tls.ca_certificate(Certificate::from_pem(read(authority)?));
            }
        }
        let endpoints = flags.endpoints.iter().map(|address| {
            let endpoint = Endpoint::from_shared(address.clone())?
                .connect_timeout(timeout)
                .http2_keep_alive_interval(timeout)
                .keep_alive_timeout(timeout)
                .keep_alive_while_idle(true);
            Ok(match address.starts_with("https:") {
                true => endpoint.tls_config(tls.clone())?,
                false => endpoint,
            })
        });
        let endpoints: Vec<Endpoint> = endpoints.collect::<Result<_>>()?;
        let channel = Channel::balance_list(endpoints.into_iter());
        Ok(Self {
            etcd: Api::new(channel, LARGEST_ANSWER),
            prefix: flags.prefix.clone(),
        })
    }

    pub(crate) async fn network(&self) -> Result<Network> {
        let key = format!("{}/config", self.prefix).into_bytes();
        let request = RangeRequest {
            key,
            ..RangeRequest::default()
        };
        let answer = self.etcd.range(request).await?;
        let found = answer.kvs.first().context("there is no config in etcd")?;
        Network::parse(&found.value)
    }

    /// The subnet that is ours already by our address, or was ours before, or a free one.
    pub(crate) async fn acquire(
        &self,
        network: &Network,
        own: &Peer,
        previous: Option<Subnet>,
    ) -> Result<Subnet> {
        let random = own
            .hardware
            .bytes()
            .fold(0, |sum: usize, it| sum.wrapping_mul(31) + usize::from(it));
        for race in 0..RACES {
            let (all, _) = self.list().await?;
            let ours = all.iter().find(|(_, peer)| peer.address == own.address);
            if let Some((&subnet, _)) = ours {
                if network.has(subnet) {
                    self.put(network, subnet, own).await?;
                    return Ok(subnet);
                }
                let key = self.key(subnet);
                self.change(Vec::new(), Operation::Delete(DeleteRangeRequest { key }))
                    .await?;
            }
            let taken: Vec<Subnet> = all.keys().copied().collect();
            let subnet = previous
                .filter(|it| network.has(*it) && !taken.contains(it))
                .or_else(|| network.free(&taken, random.wrapping_add(race)))
                .context("out of subnets")?;
            if self.create(network, subnet, own).await? {
                return Ok(subnet);
            }
        }
        bail!("other hosts took {RACES} subnets before us")
    }

    /// What happens to subnets after a revision.
    pub(crate) async fn watch(&self, revision: i64) -> Result<Changes> {
        let (key, range_end) = self.subnets();
        let request = WatchCreateRequest {
            key,
            range_end,
            start_revision: revision + 1,
            ..WatchCreateRequest::default()
        };
        let stream = self.etcd.watch(request).await?;
        let ready = Vec::new();
        Ok(Changes {
            stream,
            ready,
            revision,
        })
    }

    /// All subnets, and the revision at which they are so.
    pub(crate) async fn list(&self) -> Result<(BTreeMap<Subnet, Peer>, i64)> {
        let (key, range_end) = self.subnets();
        let request = RangeRequest {
            key,
            range_end,
            ..RangeRequest::default()
        };
        let RangeResponse { header, kvs, .. } = self.etcd.range(request).await?;
        let revision = header.context("an answer without header")?.revision;
        Ok((kvs.iter().filter_map(understood).collect(), revision))
    }

    async fn put(&self, network: &Network, subnet: Subnet, own: &Peer) -> Result<()> {
        let lease = self.grant().await?;
        let put = self.entry(network, subnet, own, lease);
        self.change(Vec::new(), put).await.map(drop)
    }

    /// Takes it if nobody has it.
    async fn create(&self, network: &Network, subnet: Subnet, own: &Peer) -> Result<bool> {
        let lease = self.grant().await?;
        let free = Compare::new(self.key(subnet), Comparison::Equal, Target::Version(0));
        let put = self.entry(network, subnet, own, lease);
        let taken = self.change(vec![free], put).await?;
        if !taken {
            self.etcd.revoke(lease).await?;
        }
        Ok(taken)
    }

    /// Whether the conditions held.
    async fn change(&self, compare: Vec<Compare>, operation: Operation) -> Result<bool> {
        let txn = TxnRequest {
            compare,
            success: vec![RequestOp::from(operation)],
            failure: Vec::new(),
        };
        Ok(self.etcd.txn(txn).await?.succeeded)
    }

    async fn grant(&self) -> Result<i64> {
        let seconds = i64::try_from(TTL.as_secs())?;
        Ok(self.etcd.grant(seconds).await?)
    }

    /// From where to where. Without a slash at the end, as the real one asks.
    fn subnets(&self) -> (Vec<u8>, Vec<u8>) {
        let subnets = Range::prefix(&format!("{}/subnets", self.prefix));
        (subnets.start.into_bytes(), subnets.end.into_bytes())
    }

    fn key(&self, subnet: Subnet) -> Vec<u8> {
        format!("{}/subnets/{}", self.prefix, subnet.key()).into_bytes()
    }

    fn entry(&self, network: &Network, subnet: Subnet, own: &Peer, lease: i64) -> Operation {
        Operation::Put(PutRequest {
            key: self.key(subnet),
            value: own.value(network).into(),
            lease,
        })
    }
}

/// Renews the lease of our subnet for ever.
pub(crate) async fn renew(leases: Leases, network: &Network, subnet: Subnet, own: &Peer) {
    let mut wait = TTL - MARGIN;
    loop {
        sleep(wait).await;
        wait = match leases.put(network, subnet, own).await {
            Ok(()) => TTL - MARGIN,
            Err(error) => {
                eprintln!("flanneld: cannot renew the lease: {error:#}");
                Duration::from_secs(60)
            }
        };
    }
}

impl Changes {
    pub(crate) async fn next(&mut self) -> Result<Change> {
        loop {
            if let Some(change) = self.ready.pop() {
                return Ok(change);
            }
            let answer = self
                .stream
                .message()
                .await?
                .context("the watch has ended")?;
            // etcd gives a reason for every other cancellation.
            if answer.canceled && answer.cancel_reason.is_empty() {
                return Ok(Change::Compacted);
            }
            if let Some(header) = answer.header.as_ref().filter(|_| !answer.events.is_empty()) {
                self.revision = header.revision;
            }
            if answer.canceled {
                bail!("the watch was cancelled: {}", answer.cancel_reason);
            }
            let changes = answer.events.iter().filter_map(|event| {
                let entry = event.kv.as_ref()?;
                match event.r#type() {
                    EventType::Put => {
                        understood(entry).map(|(subnet, peer)| Change::Taken(subnet, peer))
                    }
                    EventType::Delete => subnet_of(entry).map(Change::Gone),
                }
            });
            self.ready = changes.collect();
            self.ready.reverse();
        }
    }
}

fn understood(entry: &KeyValue) -> Option<(Subnet, Peer)> {
    match Peer::parse(&entry.value) {
        Ok(peer) => Some((subnet_of(entry)?, peer)),
        Err(error) => {
            eprintln!(
                "flanneld: ignores {}: {error:#}",
                String::from_utf8_lossy(&entry.key)
            );
            None
        }
    }
}

fn subnet_of(entry: &KeyValue) -> Option<Subnet> {
    let key = str::from_utf8(&entry.key).ok()?;
    Subnet::parse(key.rsplit('/').next()?, '-').ok()
}
