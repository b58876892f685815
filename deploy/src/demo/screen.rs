//! The demo's terminal output: event lines, a live replication-lag line, and a prompt.
//!
//! On a terminal the live line sits above the prompt and is redrawn in place, saving and restoring
//! the cursor so that partly typed input is preserved. Otherwise it is printed periodically as an
//! ordinary line.

use parking_lot::Mutex;
use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

/// The live line, where it cannot be redrawn, is repeated this often.
const REPEAT: Duration = Duration::from_secs(10);
const PROMPT: &str = "demo> ";

/// Standard output. All that the demo prints goes through here.
pub struct Screen {
    terminal: bool,
    inner: Mutex<Inner>,
}

struct Inner {
    /// Whether commands are read here.
    prompt: bool,
    /// The cursor stands behind the prompt, under the live line.
    waiting: bool,
    live: String,
    printed_at: Option<Instant>,
}

impl Screen {
    /// A screen with a prompt, or without.
    pub fn new(prompt: bool) -> Screen {
        let terminal = std::io::stdout().is_terminal();
        let inner = Inner { prompt, waiting: false, live: String::new(), printed_at: None };
        Screen { terminal, inner: Mutex::new(inner) }
    }

    /// Prints a line or several.
    pub fn say(&self, text: &str) {
        let mut inner = self.inner.lock();
        let text = text.trim_end();
        let mut out = String::new();
        if self.terminal {
            out += if inner.waiting { "\x1b[1A\r\x1b[J" } else { "\r\x1b[K" };
        }
        out += text;
        out += "\n";
        self.draw_bottom(&inner, inner.waiting, &mut out);
        put(&out);
        inner.printed_at = None;
    }

    /// Shows that a command can be typed.
    pub fn wait_for_command(&self) {
        let mut inner = self.inner.lock();
        inner.waiting = true;
        let mut out = String::new();
        self.draw_bottom(&inner, true, &mut out);
        put(&out);
    }

    /// A line was typed: the cursor stands below the prompt.
    pub fn command_read(&self) {
        self.inner.lock().waiting = false;
    }

    /// No more commands come from here.
    pub fn close_prompt(&self) {
        let mut inner = self.inner.lock();
        if inner.prompt && self.terminal {
            put("\n");
        }
        (inner.prompt, inner.waiting) = (false, false);
    }

    /// Prints the last lines: nothing is live any more.
    pub fn finish(&self, text: &str) {
        self.close_prompt();
        self.inner.lock().live.clear();
        self.say(text);
    }

    /// Replaces the live line.
    pub fn live(&self, line: String) {
        let mut inner = self.inner.lock();
        let changed = inner.live != line;
        inner.live = line;
        if inner.live.is_empty() || !changed {
            return;
        }
        if !self.terminal {
            if inner.printed_at.is_none_or(|printed_at| printed_at.elapsed() > REPEAT) {
                inner.printed_at = Some(Instant::now());
                put(&format!("{}\n", inner.live));
            }
        } else if inner.waiting {
            // Save the cursor, redraw the line above, come back.
            put(&format!("\x1b7\x1b[1A\r\x1b[K{}\x1b8", in_one_row(&inner.live)));
        } else if !inner.prompt {
            put(&format!("\r\x1b[K{}", in_one_row(&inner.live)));
        }
    }

    fn draw_bottom(&self, inner: &Inner, prompt: bool, out: &mut String) {
        if !self.terminal {
            return;
        }
        if prompt && inner.prompt {
            *out += &format!("{}\n{PROMPT}", in_one_row(&inner.live));
        } else if !inner.prompt {
            *out += &in_one_row(&inner.live);
        }
    }
}

/// A line that the terminal cuts at its edge instead of going on in the next row, where the prompt is.
fn in_one_row(line: &str) -> String {
    format!("\x1b[?7l{line}\x1b[?7h")
}

/// Nobody may be left to read it: that ends nothing.
fn put(text: &str) {
    let mut out = std::io::stdout().lock();
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}
