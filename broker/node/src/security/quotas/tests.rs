//! Clients against their quotas, in simulated time.

use futures_util::FutureExt;
use futures_util::future::join_all;
use ottla_proto::metadata::{QuotaEntity, replay_all};
use tokio::time::{advance, timeout};

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const RUN_SECONDS: u32 = 1000;

struct Fixture {
    quotas: Arc<Quotas>,
    images: watch::Sender<Arc<Image>>,
    user: Principal,
}

impl Fixture {
    async fn with(kind: Kind, rate: f64) -> Fixture {
        let config = ServerConfig::load(None, [], &[]).unwrap().0;
        let (images, receiver) = watch::channel(Arc::default());
        let fixture = Fixture {
            quotas: Quotas::start(&config, receiver),
            images,
            user: Principal::user("alice"),
        };
        fixture.set(kind, Some(rate)).await;
        fixture
    }

    /// Sets the default of all users, or of all addresses.
    async fn set(&self, kind: Kind, rate: Option<f64>) {
        let entity = QuotaEntity {
            user: (kind != Kind::Connection).then_some(QuotaName::Default),
            client_id: None,
            ip: (kind == Kind::Connection).then_some(QuotaName::Default),
        };
        let records = [entity.record(kind.key(), rate)];
        self.images.send_modify(|image| {
            *image = replay_all(image, image.applied_offset() + 1, &records).unwrap();
        });
        sleep(SECOND).await;
    }

    fn client<'a>(&'a self, throttle: &'a Throttle) -> Client<'a> {
        self.quotas.of(&self.user, Some("app"), throttle).unwrap()
    }

    /// Has each connection send requests as fast as it may. Returns what each achieved per second.
    async fn rates(&self, connections: u32, request: impl AsyncFn(&Client) -> f64) -> Vec<f64> {
        let connection = async |number: u32| {
            let (throttle, mut total) = (Throttle::default(), 0.0);
            let run = async {
                loop {
                    throttle.unmuted().await;
                    // The first connection is the nearest.
                    sleep(Duration::from_millis(1) * number).await;
                    total += request(&self.client(&throttle)).await;
                }
            };
            let _: Result<(), _> = timeout(RUN_SECONDS * SECOND, run).await;
            total / f64::from(RUN_SECONDS)
        };
        join_all((1..=connections).map(connection)).await
    }
}

#[track_caller]
fn assert_fair(rates: &[f64], quota: f64) {
    let share = quota / rates.len() as f64;
    let is_near = |rate: &f64| (0.9..1.1).contains(&(rate / share));
    assert!(rates.iter().all(is_near), "{rates:?} of {quota}");
}

#[tokio::test(start_paused = true)]
async fn producers_share_their_quota() {
    for (connections, bytes) in [(1, 300), (1, 15_000), (8, 2000)] {
        let fixture = Fixture::with(Kind::Produce, 1000.0).await;
        let produce = async |client: &Client| {
            client.charge_produce(bytes);
            bytes as f64
        };
        assert_fair(&fixture.rates(connections, produce).await, 1000.0);
    }
}

#[tokio::test(start_paused = true)]
async fn consumers_share_their_quota_even_with_batches_far_above_it() {
    for (connections, batch_bytes) in [(1, 1), (8, 1), (1, 50_000)] {
        let fixture = Fixture::with(Kind::Fetch, 1000.0).await;
        let fetch = async |client: &Client| {
            if !client.admit_fetch() {
                assert!((1..=20_000).contains(&client.throttle.time_ms()));
                return 0.0;
            }
            let bytes = client.max_fetch_bytes().max(batch_bytes);
            client.charge_fetch(bytes);
            bytes as f64
        };
        assert_fair(&fixture.rates(connections, fetch).await, 1000.0);
    }
}

#[tokio::test(start_paused = true)]
async fn many_producers_with_large_requests_stay_within_their_quota() {
    let fixture = Fixture::with(Kind::Produce, 1000.0).await;
    let produce = async |client: &Client| {
        client.charge_produce(1000);
        1000.0
    };
    let total: f64 = fixture.rates(50, produce).await.iter().sum();
    assert_fair(&[total], 1000.0);
}

#[tokio::test(start_paused = true)]
async fn a_producers_debt_is_capped_and_outlasts_its_connection() {
    let fixture = Fixture::with(Kind::Produce, 1000.0).await;
    let throttle = Throttle::default();
    fixture.client(&throttle).charge_produce(1_000_000);
    assert_eq!(throttle.time_ms(), 300_000);
    sleep(20 * SECOND).await;
    let reconnected = Throttle::default();
    fixture.client(&reconnected).charge_produce(0);
    assert_eq!(reconnected.time_ms(), 280_000);
}

#[tokio::test(start_paused = true)]
async fn request_time_is_work_and_not_waiting() {
    let fixture = Fixture::with(Kind::Request, 10.0).await;
    let throttle = Throttle::default();
    let request = async |work_ms, wait| {
        let task = async {
            sleep(wait).await;
            // Moves the clock within one poll.
            advance(Duration::from_millis(work_ms)).now_or_never();
        };
        fixture.quotas.metered(&throttle, task).await;
        fixture.client(&throttle).charge_time();
        throttle.time_ms()
    };
    assert_eq!(request(150, 30 * SECOND).await, 500);
    assert_eq!(request(1, 30 * SECOND).await, 0);
    assert_eq!(request(5000, SECOND).await, 1000);
}

#[tokio::test(start_paused = true)]
async fn mutations_are_refused_during_a_debt() {
    let fixture = Fixture::with(Kind::Mutation, 2.0).await;
    let throttle = Throttle::default();
    let client = fixture.client(&throttle);
    assert!(client.admit_mutation(22, true) && client.admit_mutation(8, true));
    assert!(!client.admit_mutation(1, true));
    assert!(client.admit_mutation(4, false));
    client.refund_mutation(2);
    assert_eq!(client.throttle_mutations(), 5000);
    throttle.unmuted().await;
    assert!(client.admit_mutation(1, true));
}

#[tokio::test(start_paused = true)]
async fn refused_connections_are_not_charged() {
    let fixture = Fixture::with(Kind::Connection, 2.0).await;
    let admit = |last: u8| fixture.quotas.admit_connection([192, 0, 2, last].into());
    let began = Instant::now();
    let admitted = join_all([1; 100].map(admit)).await;
    assert_eq!(admitted.iter().filter(|admitted| **admitted).count(), 20);
    assert_eq!(began.elapsed(), SECOND / 2);
    assert!(admit(1).await && admit(2).await && !admit(1).await);
}

#[tokio::test(start_paused = true)]
async fn quotas_follow_the_metadata_and_their_state_expires() {
    let fixture = Fixture::with(Kind::Produce, 1000.0).await;
    let throttle = Throttle::default();
    fixture.client(&throttle).charge_produce(11_000);
    // An unrelated change keeps the debt.
    fixture.set(Kind::Fetch, Some(1.0)).await;
    let other = Throttle::default();
    fixture.client(&other).charge_produce(0);
    assert_eq!(other.time_ms(), 9000);

    fixture.set(Kind::Produce, None).await;
    fixture.set(Kind::Fetch, None).await;
    assert!(fixture.quotas.of(&fixture.user, None, &throttle).is_none());
    assert_eq!(fixture.quotas.state().buckets.count(), 1);
    sleep(3700 * SECOND).await;
    assert_eq!(fixture.quotas.state().buckets.count(), 0);
}
