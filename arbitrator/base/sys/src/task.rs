//! Starts blocking work without making a thread on the lease's path wait (decision 0092).

use std::any::Any;
use std::cell::RefCell;
use std::future::pending;
use std::io;
use std::panic::resume_unwind;
use std::sync::mpsc;
use std::thread;

use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::{JoinError, JoinHandle};

use crate::priority::{self, Priority};

/// Tokio compiles about a hundred functions for each type of task, so the types are erased.
type Job<R = ()> = Box<dyn FnOnce() -> R + Send>;
type ErasedResult = Box<dyn Any + Send>;

/// Each has its own thread, so that a task for an idle pool does not wait behind a program's start.
#[derive(Clone, Copy)]
pub(crate) enum Queue {
    BlockingTasks,
    #[cfg(feature = "process")]
    Programs,
}

/// Works like tokio's function of the same name, but a preferred thread does not wait while the
/// pool grows. An abort of the handle does not cancel `work`.
///
/// # Panics
///
/// Panics outside a tokio runtime.
pub fn spawn_blocking<R: Send + 'static>(
    work: impl FnOnce() -> R + Send + 'static,
) -> JoinHandle<R> {
    let work: Job<R> = Box::new(work);
    if priority::is_current_thread_preferred() {
        tokio::spawn(run_blocking(work))
    } else {
        submit_to_pool(&Handle::current(), work)
    }
}

/// Like [`spawn_blocking`], but the future passes a panic of `work` on. The work begins without a
/// poll, and continues if the future is dropped.
///
/// # Panics
///
/// Panics outside a tokio runtime.
pub fn run_blocking<R: Send + 'static>(
    work: impl FnOnce() -> R + Send + 'static,
) -> impl Future<Output = R> + Send + 'static {
    let result = run_job(Box::new(|| Box::new(work())));
    async move { *result.await.downcast().expect("the job returns an `R`") }
}

fn run_job(work: Job<ErasedResult>) -> impl Future<Output = ErasedResult> + Send + 'static {
    let (runtime, (task_tx, task_rx)) = (Handle::current(), oneshot::channel());
    let submit = move || drop(task_tx.send(submit_to_pool(&runtime, work)));
    match priority::is_current_thread_preferred().then(|| start_spawner(Queue::BlockingTasks)) {
        Some(Ok(spawner)) => spawner.send(Box::new(submit)).unwrap_or_else(|unsent| unsent.0()),
        _ => submit(),
    }
    async move {
        let task = task_rx.await.expect("the system refuses a new thread");
        match task.await.map_err(JoinError::try_into_panic) {
            Ok(result) => result,
            Err(Ok(panic)) => resume_unwind(panic),
            // Only the runtime's shutdown cancels the task, and that drops this future too.
            Err(Err(_)) => pending().await,
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "this module is the replacement")]
fn submit_to_pool<R: Send + 'static>(runtime: &Handle, work: Job<R>) -> JoinHandle<R> {
    runtime.spawn_blocking(work)
}

/// Returns the queue of the thread that creates other threads for the calling one.
///
/// Even a new thread waits in the kernel while any process changes its cgroup. So only the first
/// call creates a thread.
pub(crate) fn start_spawner(queue: Queue) -> io::Result<mpsc::Sender<Job>> {
    // New threads and their children must inherit the namespaces of the caller's thread.
    thread_local!(static JOB_TX: RefCell<[Option<mpsc::Sender<Job>>; 2]> = RefCell::default());
    JOB_TX.with_borrow_mut(|slots| {
        let slot = &mut slots[queue as usize];
        if let Some(job_tx) = slot {
            return Ok(job_tx.clone());
        }
        let (job_tx, job_rx) = mpsc::channel::<Job>();
        spawn_realtime_thread("spawner", move || job_rx.into_iter().for_each(|job| job()))?;
        Ok(slot.insert(job_tx).clone())
    })
}

/// A fork locks the memory map of the whole process, so busy processes must not preempt it.
pub(crate) fn spawn_realtime_thread(
    name: &str,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<()> {
    let thread = thread::Builder::new().name(name.into()).spawn(move || {
        priority::prefer_current_thread();
        let _ = priority::set_realtime(Priority::MainLoop);
        work();
    });
    thread.map(drop)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn preferred_thread_does_not_wait_for_a_new_thread() {
        priority::prefer_current_thread();
        let (resume_tx, resume_rx) = mpsc::channel();
        let resume_rx = std::sync::Mutex::new(resume_rx);
        // Tokio asks for the name where it creates the thread, with the pool's lock held.
        let slow_name = move || {
            resume_rx.lock().unwrap().recv_timeout(Duration::from_secs(20)).unwrap();
            "pool".to_owned()
        };
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.thread_name_fn(slow_name).build().unwrap().block_on(async {
            let task = spawn_blocking(|| 7);
            resume_tx.send(()).unwrap();
            assert_eq!(task.await.unwrap(), 7);
        });
    }

    #[tokio::test]
    async fn panic_of_delegated_work_reaches_the_caller() {
        priority::prefer_current_thread();
        assert!(spawn_blocking(|| panic!("expected")).await.unwrap_err().is_panic());
    }
}
