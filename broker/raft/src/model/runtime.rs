//! Tokio as openraft's runtime, with supervised tasks. openraft joins none of them while a group runs, so after a panic
//! the replica would keep reporting its last state.

use std::time::Duration;

use openraft::impls::TokioRuntime;
use openraft::{AsyncRuntime, OptionalSend};
use ottla_base::supervisor;

#[derive(Debug)]
pub struct Supervised<R = TokioRuntime>(R);

impl<R: AsyncRuntime> AsyncRuntime for Supervised<R> {
    type JoinError = R::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = R::JoinHandle<T>;
    type Sleep = R::Sleep;
    type Instant = R::Instant;
    type TimeoutError = R::TimeoutError;
    type Timeout<T, F: Future<Output = T> + OptionalSend> = R::Timeout<T, F>;
    type ThreadLocalRng = R::ThreadLocalRng;
    type Mpsc = R::Mpsc;
    type Watch = R::Watch;
    type Oneshot = R::Oneshot;
    type Mutex<T: OptionalSend + 'static> = R::Mutex<T>;

    fn spawn<F>(work: F) -> Self::JoinHandle<F::Output>
    where
        F: Future + OptionalSend + 'static,
        F::Output: OptionalSend + 'static,
    {
        R::spawn(supervisor::task("raft", work))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        R::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        R::sleep_until(deadline)
    }

    fn timeout<T, F>(duration: Duration, work: F) -> Self::Timeout<T, F>
    where
        F: Future<Output = T> + OptionalSend,
    {
        R::timeout(duration, work)
    }

    fn timeout_at<T, F>(deadline: Self::Instant, work: F) -> Self::Timeout<T, F>
    where
        F: Future<Output = T> + OptionalSend,
    {
        R::timeout_at(deadline, work)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        R::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        R::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Supervised(R::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, work: F) -> T {
        self.0.block_on(work)
    }
}
