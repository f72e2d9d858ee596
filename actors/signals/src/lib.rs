//! Holds a process for a moment when one of its threads is about to end it, so that another thread can say why.
//!
//! This is the only unsafe code of ringwork: no library offers a handler that waits without it. The handler writes to
//! a socket and waits for an answer. Then it puts the earlier handlers back, and the process ends as it would have.

#[cfg(not(unix))]
compile_error!("ringwork needs Linux or macOS. On Windows, build and run it in WSL: `wsl --install`");

use libc::{c_int, c_void, siginfo_t};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::sync::OnceLock;
use std::{mem, ptr};

const SIGNALS: [c_int; 5] = [libc::SIGSEGV, libc::SIGBUS, libc::SIGILL, libc::SIGFPE, libc::SIGABRT];
/// Takes the place of a signal's number when a thread calls `exit`.
const EXIT: c_int = 0;
/// The process also ends if the other thread is stuck, for example behind a lock of the one that has crashed.
const HOLD_MS_MAX: c_int = 3000;
const BACKTRACE: &str = "RUST_BACKTRACE";

struct Installed {
    socket: UnixStream,
    earlier: [libc::sigaction; SIGNALS.len()],
}

static INSTALLED: OnceLock<Installed> = OnceLock::new();

/// Names a thread while it runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ThreadHandle(u64);

impl ThreadHandle {
    /// That of the calling thread.
    pub fn current() -> Self {
        // SAFETY: the function has no conditions, and may be called in a signal handler.
        Self(unsafe { libc::pthread_self() } as usize as u64)
    }
}

/// The end of the process, before it happens.
pub struct Crashes(UnixStream);

impl Crashes {
    /// Installs the handlers, and switches `RUST_BACKTRACE` off. It fails if this process has done so before.
    pub fn intercept() -> io::Result<Self> {
        let (ours, socket) = UnixStream::pair()?;
        // SAFETY: zeroes are a valid `sigaction`.
        let mut action: libc::sigaction = unsafe { mem::zeroed() };
        let mut earlier = [action; SIGNALS.len()];
        for (signal, earlier) in SIGNALS.into_iter().zip(&mut earlier) {
            // SAFETY: this only reads the present action into valid memory.
            check(unsafe { libc::sigaction(signal, ptr::null(), earlier) })?;
        }
        INSTALLED.set(Installed { socket, earlier }).map_err(|_| io::ErrorKind::AlreadyExists)?;

        // After a stack overflow, only the second stack that Rust gives each thread has room.
        action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
        action.sa_sigaction = on_signal as *const () as usize;
        for signal in SIGNALS {
            // SAFETY: the handler has the signature for `SA_SIGINFO`, and calls only what is safe in a handler.
            check(unsafe { libc::sigaction(signal, &action, ptr::null_mut()) })?;
        }
        // SAFETY: the function does not unwind, and uses only a static that is never dropped.
        check(unsafe { libc::atexit(on_exit) })?;

        // A failed allocation would print a backtrace before it aborts. That takes so long that the call gets repeated.
        if std::env::var_os(BACKTRACE).is_some() {
            // SAFETY: the variable exists, so only its pointer is replaced. The C library frees nothing that it has
            // given to other threads, and Rust's own readers take a lock.
            unsafe { std::env::set_var(BACKTRACE, "0") };
        }
        Ok(Self(ours))
    }

    /// Waits until a thread is about to end the process, and calls `explain` with that thread and the cause in words.
    /// The process ends when that returns, or after three seconds.
    pub fn wait(mut self, explain: impl FnOnce(ThreadHandle, &str)) -> io::Result<()> {
        let (mut thread, mut signal) = ([0; 8], [0; 8]);
        self.0.read_exact(&mut thread)?;
        self.0.read_exact(&mut signal)?;

        let cause = match u64::from_ne_bytes(signal) as c_int {
            EXIT => "a call of exit",
            libc::SIGSEGV | libc::SIGBUS => "a stack overflow or an invalid address",
            libc::SIGABRT => "an abort, as after a failed allocation",
            _ => "an invalid instruction",
        };
        explain(ThreadHandle(u64::from_ne_bytes(thread)), cause);

        // Nobody reads the answer, so it also releases the threads that come later. They need an open socket.
        let answered = self.0.write_all(&[0]);
        mem::forget(self);
        answered
    }
}

fn check(result: c_int) -> io::Result<()> {
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

fn hold(installed: &Installed, signal: c_int) {
    let message = [ThreadHandle::current().0, signal as u64];
    let mut answer = libc::pollfd { fd: installed.socket.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    // SAFETY: both pointers are valid for the given sizes, and both functions may be called in a signal handler.
    unsafe {
        libc::write(answer.fd, message.as_ptr().cast(), size_of_val(&message));
        libc::poll(&mut answer, 1, HOLD_MS_MAX);
    }
}

extern "C" fn on_exit() {
    INSTALLED.get().inspect(|installed| hold(installed, EXIT));
}

extern "C" fn on_signal(signal: c_int, info: *mut siginfo_t, _: *mut c_void) {
    let Some(installed) = INSTALLED.get() else { return };
    // SAFETY: the kernel passes a valid `siginfo_t`. It names the sender if its code says that there is one.
    let sender = unsafe { ((*info).si_code <= 0).then(|| (*info).si_pid()) };

    // A signal from another process hits a thread that has done nothing wrong.
    if sender.is_none_or(|sender| sender as u32 == std::process::id()) {
        hold(installed, signal);
    }

    // SAFETY: the actions are those that were read before, and both functions may be called in a signal handler.
    unsafe {
        for (signal, earlier) in SIGNALS.iter().zip(&installed.earlier) {
            libc::sigaction(*signal, earlier, ptr::null_mut());
        }
        // A fault happens again by itself when the handler returns.
        if sender.is_some() {
            libc::raise(signal);
        }
    }
}
