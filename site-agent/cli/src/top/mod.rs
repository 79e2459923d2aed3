//! `tierce top`: shows the dashboard in a terminal.
//!
//! The terminal is restored whether a key, a signal or a panic ends the program. The agent is
//! queried in a separate task, so the operator can still scroll and quit if the agent hangs.
//!
//! | module | what it does |
//! |---|---|
//! | `screen` | UI state and key handling, without I/O |
//! | `draw`, `panels` | rendering of one frame |

mod draw;
mod panels;
mod screen;

use std::io::IsTerminal as _;
use std::sync::Arc;
use std::time::SystemTime;

use clap::Args;
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::crossterm::event::{Event, read};
use tierce_remedy::{Tierce, remedy};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use self::screen::ScreenState;
use crate::CliContext;
use crate::codes::{self, Exit};
use crate::dashboard::{Dashboard, DashboardArgs, DashboardPoller, POLL_INTERVAL};
use crate::failure::Failure;
use crate::local;

/// Columns and rows, used when stdout is not a terminal.
const FALLBACK_FRAME_SIZE: (u16, u16) = (120, 40);

const TOP_HELP: &str = "\
Keys: the arrows or j and k select a ticket, Enter shows its details, / filters, s sorts,
r reverses the order, Tab switches the lower panel, and q quits.

Examples:
  tierce top
  tierce top --once > now.txt
  tierce top --observer /run/rome.sock";

/// The options of `top`.
#[derive(Clone, Debug, Args)]
#[command(after_help = TOP_HELP)]
pub(crate) struct TopArgs {
    /// Print the screen once as text, and exit.
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    board: DashboardArgs,
}

/// Interactive only if stdin and stdout are terminals. Otherwise, or with `--once`, prints one
/// frame.
pub(crate) fn run(ctx: &CliContext, args: &TopArgs) -> Result<Exit, Failure> {
    // Fail early, with the client's full diagnosis, if the agent is unreachable.
    local::daemon_client(ctx).fetch_status(false)?;
    let poller = DashboardPoller::new(ctx, &args.board)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| terminal_error(&e))?;
    let is_terminal = std::io::stdout().is_terminal() && std::io::stdin().is_terminal();
    if !args.once && !ctx.out.is_machine_readable() && is_terminal {
        return runtime
            .block_on(run_interactive(Arc::new(poller), ctx.out.uses_colour()))
            .map_err(|e| terminal_error(&e));
    }
    let dashboard = runtime.block_on(poller.poll_with_fresh_dns());
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(&*dashboard)?;
    } else {
        ctx.out.print(&render_to_string(&dashboard, SystemTime::now()))?;
    }
    Ok(Exit::Ok)
}

fn terminal_error(e: &std::io::Error) -> Failure {
    let message = format!("the terminal cannot be used: {e}");
    Failure::new(
        codes::ERROR,
        message,
        "nothing is shown",
        remedy!("echo $TERM; tty"),
        Tierce::TopOnce,
    )
}

fn render_to_string(dashboard: &Dashboard, now: SystemTime) -> String {
    let (width, height) = ratatui::crossterm::terminal::size()
        .ok()
        .filter(|size| std::io::stdout().is_terminal() && size.0 > 0)
        .unwrap_or(FALLBACK_FRAME_SIZE);
    let Ok(mut terminal) = Terminal::new(TestBackend::new(width, height));
    let mut screen = ScreenState::default();
    let Ok(_) = terminal.draw(|frame| draw::draw_frame(frame, dashboard, &mut screen, now, false));
    let buffer = terminal.backend().buffer();
    let mut text = String::new();
    for y in 0..height {
        let line: String = (0..width).map(|x| buffer[(x, y)].symbol()).collect();
        text += line.trim_end();
        text.push('\n');
    }
    text
}

struct RestoreTerminalOnDrop;

impl Drop for RestoreTerminalOnDrop {
    fn drop(&mut self) {
        ratatui::restore();
    }
}

async fn run_interactive(poller: Arc<DashboardPoller>, colour: bool) -> std::io::Result<Exit> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let first = poller.poll().await;
    // ratatui's panic hook runs before Tierce's aborting one, so a panic restores the terminal.
    let mut terminal = ratatui::try_init()?;
    let _guard = RestoreTerminalOnDrop;
    let mut dashboards = spawn_dashboard_poller(poller, first);
    let mut events = spawn_input_reader();
    let mut screen = ScreenState::default();
    loop {
        let dashboard = dashboards.borrow_and_update().clone();
        terminal.draw(|frame| {
            draw::draw_frame(frame, &dashboard, &mut screen, SystemTime::now(), colour);
        })?;
        tokio::select! {
            key = events.recv() => match key {
                Some(Event::Key(key)) if screen.handle_key(key, &dashboard) => return Ok(Exit::Ok),
                Some(_) => {}
                None => return Err(std::io::Error::other("its input was closed")),
            },
            _ = dashboards.changed() => {}
            // Redraw on a timer too, so that the displayed times advance while the agent hangs.
            () = sleep(POLL_INTERVAL) => {}
            _ = terminate.recv() => return Ok(Exit::Unhealthy(codes::INTERRUPTED)),
            _ = interrupt.recv() => return Ok(Exit::Unhealthy(codes::INTERRUPTED)),
            _ = hangup.recv() => return Ok(Exit::Unhealthy(codes::INTERRUPTED)),
        }
    }
}

/// Polls in a separate task, so that a hung agent cannot block key handling.
fn spawn_dashboard_poller(
    poller: Arc<DashboardPoller>,
    first: Arc<Dashboard>,
) -> watch::Receiver<Arc<Dashboard>> {
    let (sender, dashboards) = watch::channel(first);
    tokio::spawn(async move {
        loop {
            sleep(POLL_INTERVAL).await;
            if sender.send(poller.poll().await).is_err() {
                return;
            }
        }
    });
    dashboards
}

/// Forwards key and resize events. The thread is never joined, because a blocking read cannot be
/// cancelled.
fn spawn_input_reader() -> mpsc::Receiver<Event> {
    let (sender, events) = mpsc::channel(64);
    std::thread::spawn(move || {
        while let Ok(event) = read() {
            if sender.blocking_send(event).is_err() {
                return;
            }
        }
    });
    events
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "only tests")]
mod tests {
    use std::process::Command;
    use std::time::Duration;

    use tierce_tests::skip::has_programs;
    use tierce_tests::wait::{Wait, ok_if};

    /// Makes the re-executed test binary act as the panicking child.
    const PANIC_CHILD_ENV: &str = "TIERCE_TOP_PANICS";

    /// A child process panics inside tmux, and the parent then inspects the terminal's state.
    #[test]
    fn panic_restores_terminal_and_shows_message() {
        if !has_programs(&["tmux"]) {
            return;
        }
        if std::env::var_os(PANIC_CHILD_ENV).is_some() {
            tierce_trace::abort_on_panic();
            let _terminal = ratatui::try_init().unwrap();
            panic!("as a bug would");
        }
        let dir = tempfile::tempdir().unwrap();
        let tmux = |args: &[&str]| {
            let socket = dir.path().join("tmux");
            let run = Command::new("tmux").arg("-S").arg(socket).args(args).output();
            String::from_utf8(run.expect("tmux runs").stdout).unwrap()
        };
        tmux(&["-f", "/dev/null", "new-session", "-d", "-x", "200", "-y", "90", "sh"]);
        let test_binary = std::env::current_exe().unwrap();
        let test = "top::tests::panic_restores_terminal_and_shows_message";
        // A backtrace would scroll the panic message off the screen.
        let command = format!("{PANIC_CHILD_ENV}=1 RUST_BACKTRACE=0 {}", test_binary.display());
        let line = format!("{command} --exact {test} --nocapture; stty -a");
        tmux(&["send-keys", &line, "Enter"]);
        let screen = Wait::new("the panic and the output of stty", Duration::from_secs(30))
            .with_interval(Duration::from_millis(50))
            .until(|| {
                ok_if(tmux(&["capture-pane", "-p"]), |screen| {
                    // stty prints this flag after those that matter here.
                    screen.contains("as a bug would\n") && screen.contains("echoke")
                })
            });
        assert!(screen.contains(" icanon") && screen.contains(" echo "), "{screen}");
        assert_eq!(tmux(&["display", "-p", "#{alternate_on}"]).trim(), "0");
        tmux(&["kill-server"]);
    }
}
