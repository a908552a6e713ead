//! Turns a seed into a mix.

use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;

use super::model::{
    Batch, Dialogue, Exchange, Flow, Kind, Link, Mix, Pace, Program, Protocol, Route, TENANTS,
    Theme, Visitor,
};

/// The default of HTTP/2, and the windows of Firefox, Go and Chromium.
const STREAM_WINDOWS: [u32; 4] = [65_535, 128 << 10, 4 << 20, 6 << 20];

/// The first six seeds have one theme each. The expensive themes are rare.
pub(super) fn mix(seed: u32) -> Mix {
    let theme = match seed % 5 {
        _ if seed % 200 == 6 => Theme::Trickle,
        _ if seed % 100 == 5 => Theme::Gallery,
        0 => Theme::Variety,
        1 => Theme::Map,
        2 => Theme::Chatter,
        3 => Theme::Bulk,
        _ => Theme::Rush,
    };
    let mut generator = Generator {
        random: Rng::with_seed(seed.into()),
        last_id: seed.wrapping_mul(10_000),
    };
    // Rarely enough that a process serves several mixes, and with every theme in turn.
    generator.mix(theme, seed.is_multiple_of(4))
}

struct Generator {
    random: Rng,
    last_id: u32,
}

impl Generator {
    fn mix(&mut self, theme: Theme, upgrades: bool) -> Mix {
        let link = match theme {
            Theme::Trickle => Link::Throttled,
            Theme::Gallery => Link::Fibre,
            _ => self.pick(&[Link::Lan, Link::Fibre, Link::Dsl, Link::Mobile]),
        };
        // What the line carries in a second.
        let bytes = link
            .shape()
            .map_or(25_000_000, |it| it.kbit_per_second as usize * 125);
        let mut visitors = match theme {
            Theme::Variety => self.several(3, 8, |it| it.random_visitor(bytes / 8)),
            Theme::Gallery => self.several(24, 28, Self::gallery),
            Theme::Map => self.several(2, 3, |it| it.map(bytes / 100)),
            Theme::Chatter => self.several(2, 4, Self::chatter),
            Theme::Bulk => self.several(1, 4, |it| it.bulk(bytes / 3)),
            Theme::Rush => self.several(20, 60, |it| {
                let mut visitor = it.visitor();
                let exchange = it.random_exchange(&visitor, 4_000);
                visitor.batches.push(it.batch(vec![exchange]));
                visitor
            }),
            Theme::Trickle => vec![Visitor {
                route: Route::Http1,
                ..self.page(100, 45_000..65_000, Pace::default())
            }],
        };
        visitors.extend(self.several(1, 3, |it| it.random_visitor(bytes / 8)));
        for visitor in &mut visitors {
            if let Protocol::Http2 { stream_window } = visitor.protocol
                && !visitor.route.is_relayed()
                && self.chance(40)
            {
                visitor.protocol = Protocol::Http3 { stream_window };
            }
        }
        Mix {
            theme,
            link,
            visitors,
            dialogues: [Program::Psql, Program::Ssh]
                .map(|it| self.dialogue(it))
                .into(),
            upgrade_after: upgrades.then(|| Duration::from_millis(self.scale(500) as u64)),
        }
    }

    fn dialogue(&mut self, program: Program) -> Dialogue {
        self.last_id = self.last_id.wrapping_add(1);
        Dialogue {
            id: self.last_id,
            program,
            messages: self.several(2, 10, |it| {
                let pause = Duration::from_millis(it.sometimes(70, 300) as u64);
                (pause, it.scale(30_000))
            }),
        }
    }

    fn random_visitor(&mut self, batch_bytes: usize) -> Visitor {
        let mut visitor = self.visitor();
        let most = if visitor.protocol == Protocol::Http1 {
            3
        } else {
            30
        };
        visitor.batches = self.several(1, 3, |it| {
            let count = it.scale(most);
            let exchanges = it.several(count, count, |it| {
                it.random_exchange(&visitor, batch_bytes / count)
            });
            it.batch(exchanges)
        });
        visitor
    }

    /// The small window and the pause make the images wait in the proxy, even if the machine is slower than the line.
    fn gallery(&mut self) -> Visitor {
        let reader = Pace {
            pauses: 1,
            each_ms: 8_000,
        };
        Visitor {
            tenant: TENANTS[0],
            route: Route::Http1,
            protocol: Protocol::Http2 {
                stream_window: 16_384,
            },
            ..self.page(60, 90_000..110_000, reader)
        }
    }

    fn page(&mut self, images: usize, bytes: Range<usize>, reader: Pace) -> Visitor {
        let images = self.several(images, images, |it| {
            let mut image = it.exchange(Kind::Get, 1);
            image.down = Flow {
                bytes: it.random.usize(bytes.clone()),
                piece_bytes: 65_536,
                has_length: true,
                reader,
                ..Flow::default()
            };
            image
        });
        let batch = self.batch(images);
        self.browser(vec![batch])
    }

    fn map(&mut self, tile_bytes: usize) -> Visitor {
        let batches = self.several(1, 2, |it| {
            let cancel_after = Duration::from_millis(it.random.u64(10..100));
            let mut exchanges = it.several(1, 3, |it| it.exchange(Kind::Events, 2_000));
            exchanges.extend(it.several(20, 90, |it| Exchange {
                cancel_after: it.chance(85).then_some(cancel_after),
                ..it.exchange(Kind::Get, tile_bytes)
            }));
            Batch {
                stall: cancel_after * it.random.u32(0..5),
                ..it.batch(exchanges)
            }
        });
        self.browser(batches)
    }

    fn chatter(&mut self) -> Visitor {
        let mut visitor = self.visitor();
        let exchanges = self.several(1, 3, |it| {
            let kind = it.pick(&[Kind::Events, duplex_kind(&visitor)]);
            it.exchange_with(kind, |it| {
                let piece_bytes = it.scale(100);
                Flow {
                    bytes: piece_bytes * it.random.usize(100..1_000),
                    piece_bytes,
                    ..it.flow(1)
                }
            })
        });
        visitor.batches.push(self.batch(exchanges));
        visitor
    }

    fn bulk(&mut self, most_bytes: usize) -> Visitor {
        let mut visitor = self.visitor();
        let kind = self.pick(&[Kind::Get, Kind::Post, duplex_kind(&visitor)]);
        let exchange = self.exchange_with(kind, |it| Flow {
            bytes: it.random.usize(..most_bytes),
            piece_bytes: it.random.usize(8_192..=65_536),
            ..it.flow(1)
        });
        visitor.batches.push(self.batch(vec![exchange]));
        visitor
    }

    fn visitor(&mut self) -> Visitor {
        let mut visitor = self.browser(Vec::new());
        if self.chance(50) {
            visitor.protocol = Protocol::Http1;
        }
        visitor
    }

    fn browser(&mut self, batches: Vec<Batch>) -> Visitor {
        Visitor {
            tenant: self.pick(&TENANTS),
            route: self.pick(&Route::ALL),
            protocol: Protocol::Http2 {
                stream_window: self.pick(&STREAM_WINDOWS),
            },
            batches,
        }
    }

    fn batch(&mut self, exchanges: Vec<Exchange>) -> Batch {
        Batch {
            pause_before: Duration::from_millis(self.sometimes(50, 300) as u64),
            stall: Duration::from_millis(self.sometimes(20, 500) as u64),
            exchanges,
        }
    }

    fn random_exchange(&mut self, visitor: &Visitor, most_bytes: usize) -> Exchange {
        let kind = match self.random.u8(..10) {
            0..3 => Kind::Get,
            3..6 => Kind::Post,
            6 => self.pick(&[Kind::Head, Kind::NotModified]),
            7 => Kind::Events,
            _ => duplex_kind(visitor),
        };
        let cancel_after = Duration::from_millis(self.scale(500) as u64);
        Exchange {
            cookie_bytes: self.sometimes(30, 8_000),
            think_ms: self.sometimes(30, 500) as u64,
            cancel_after: self.chance(15).then_some(cancel_after),
            ..self.exchange(kind, most_bytes)
        }
    }

    fn exchange(&mut self, kind: Kind, most_bytes: usize) -> Exchange {
        self.exchange_with(kind, |it| it.flow(most_bytes))
    }

    fn exchange_with(&mut self, kind: Kind, flow: impl Fn(&mut Self) -> Flow) -> Exchange {
        let (mut up, mut down) = (flow(self), flow(self));
        if !matches!(kind, Kind::Post | Kind::Grpc | Kind::WebSocket) {
            up = Flow::default();
        }
        if !matches!(kind, Kind::Get | Kind::Head | Kind::Post) {
            (up.has_length, down.has_length) = (false, false);
        }
        self.last_id = self.last_id.wrapping_add(1);
        Exchange {
            id: self.last_id,
            kind,
            up,
            down,
            cookie_bytes: 0,
            think_ms: 0,
            cancel_after: None,
        }
    }

    fn flow(&mut self, most_bytes: usize) -> Flow {
        let mut bytes = self.scale(most_bytes).max(self.scale(most_bytes));
        // Buffers, frames and windows end at powers of two.
        if self.chance(25) {
            bytes = (1 << bytes.ilog2()) + self.random.usize(..3) - 1;
        }
        Flow {
            bytes,
            piece_bytes: self.scale(65_536).max(bytes / 30),
            has_length: self.chance(50),
            writer: self.pace(),
            reader: self.pace(),
        }
    }

    fn pace(&mut self) -> Pace {
        let pauses = self.sometimes(30, 30);
        Pace {
            pauses,
            each_ms: self.random.u64(..600) / pauses.max(1) as u64,
        }
    }

    /// From 1 to `most`, with every order of magnitude equally likely.
    fn scale(&mut self, most: usize) -> usize {
        (most as f64).powf(self.random.f64()).round() as usize
    }

    fn sometimes(&mut self, percent: u8, most: usize) -> usize {
        if self.chance(percent) {
            self.scale(most)
        } else {
            0
        }
    }

    fn chance(&mut self, percent: u8) -> bool {
        self.random.u8(..100) < percent
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.usize(..choices.len())]
    }

    fn several<T>(&mut self, least: usize, most: usize, make: impl Fn(&mut Self) -> T) -> Vec<T> {
        (0..self.random.usize(least..=most))
            .map(|_| make(self))
            .collect()
    }
}

/// How this visitor can send data in both directions.
fn duplex_kind(visitor: &Visitor) -> Kind {
    match (visitor.protocol, visitor.route) {
        (Protocol::Http1, _) => Kind::WebSocket,
        (_, Route::Http1 | Route::Http1Tls) => Kind::Post,
        _ => Kind::Grpc,
    }
}
