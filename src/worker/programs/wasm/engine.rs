//! Runs one module in this process.

use wasmi::errors::{ErrorKind, InstantiationError};
use wasmi::{Config, Engine, Error, Linker, Module, Store, StoreLimits, StoreLimitsBuilder, TrapCode};

use super::EXIT_MAX;
use super::wasi::{self, Host, Pipes};

/// Elements of a table. Each takes some bytes of host memory.
const TABLE_MAX: usize = 1 << 20;
const TABLES_MAX: usize = 16;

/// Depth of nested calls, and bytes of stack for them.
const DEPTH_MAX: usize = 10_000;
const STACK_MAX: usize = 16 << 20;

/// Limits of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Size of linear memory, in bytes.
    pub memory_bytes: u64,
    /// One unit is about one instruction.
    pub fuel: u64,
}

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// The module exited, with a code from 0 to [`EXIT_MAX`].
    Exit(u8),
    Trap(String),
    OutOfFuel,
    /// The module requested more memory, or a larger table, than allowed.
    OutOfMemory,
    /// Not a valid module, or one that needs unsupported features.
    Invalid(String),
    /// The run could not start, for a reason other than the module.
    Broken(String),
}

/// Exit codes of the process for results that modules cannot report themselves.
const TRAP: u8 = 240;
const OUT_OF_FUEL: u8 = 241;
const OUT_OF_MEMORY: u8 = 242;
const INVALID: u8 = 243;
const BROKEN: u8 = 244;

impl End {
    /// The exit code of the process for this result.
    pub fn code(&self) -> u8 {
        match self {
            Self::Exit(code) => *code,
            Self::Trap(_) => TRAP,
            Self::OutOfFuel => OUT_OF_FUEL,
            Self::OutOfMemory => OUT_OF_MEMORY,
            Self::Invalid(_) => INVALID,
            Self::Broken(_) => BROKEN,
        }
    }

    /// The message for standard error.
    pub fn detail(&self) -> Option<&str> {
        match self {
            Self::Exit(_) => None,
            Self::OutOfFuel => Some("the module used up its fuel"),
            Self::OutOfMemory => Some("the module needed more memory than allowed"),
            Self::Trap(detail) | Self::Invalid(detail) | Self::Broken(detail) => Some(detail),
        }
    }

    /// The failure code for an exit code of the process; `None` for an exit code of the module.
    pub fn failure_code(exit_code: i32) -> Option<&'static str> {
        match u8::try_from(exit_code).ok()? {
            TRAP => Some("wasm_trap"),
            OUT_OF_FUEL => Some("wasm_out_of_fuel"),
            OUT_OF_MEMORY => Some("wasm_out_of_memory"),
            INVALID => Some("wasm_invalid"),
            BROKEN => Some("wasm_broken"),
            _ => None,
        }
    }
}

fn store_limits(memory_bytes: u64) -> StoreLimits {
    StoreLimitsBuilder::new()
        .memory_size(usize::try_from(memory_bytes).unwrap_or(usize::MAX))
        .table_elements(TABLE_MAX)
        .instances(1)
        .memories(1)
        .tables(TABLES_MAX)
        // A trap gives the client a clear error. Modules that get -1 instead mostly abort anyway.
        .trap_on_grow_failure(true)
        .build()
}

/// Runs `module` to its end.
pub fn run(module: &[u8], limits: Limits, pipes: Pipes) -> End {
    let mut config = Config::default();
    config.consume_fuel(true).wasm_multi_memory(false);
    config.set_max_stack_height(STACK_MAX).set_max_recursion_depth(DEPTH_MAX);
    let engine = Engine::new(&config);
    let module = match Module::new(&engine, module) {
        Ok(module) => module,
        Err(error) => {
            return End::Invalid(format!("the module is not valid, or needs an unsupported feature: {error}"));
        }
    };
    let mut store = Store::new(&engine, Host { pipes, limits: store_limits(limits.memory_bytes) });
    store.limiter(|host| &mut host.limits);
    if let Err(error) = store.set_fuel(limits.fuel) {
        return End::Broken(format!("set fuel: {error}"));
    }
    let done = start(&engine, &module, &mut store);
    let flushed = store.data_mut().pipes.flush();
    match done {
        Ok(()) if flushed => End::Exit(0),
        Ok(()) => End::Broken("standard output is closed".to_owned()),
        Err(Failed::Before(error)) => before(&error),
        Err(Failed::During(error)) => during(&error),
    }
}

enum Failed {
    /// No instruction of the module was executed, except for its start function.
    Before(Error),
    During(Error),
}

fn start(engine: &Engine, module: &Module, store: &mut Store<Host>) -> Result<(), Failed> {
    let mut linker = Linker::new(engine);
    wasi::link(&mut linker, module).map_err(Failed::Before)?;
    let instance = linker.instantiate_and_start(&mut *store, module).map_err(Failed::Before)?;
    let main = instance.get_typed_func::<(), ()>(&*store, "_start").map_err(Failed::Before)?;
    main.call(store, ()).map_err(Failed::During)
}

fn before(error: &Error) -> End {
    // The start function of a module runs during instantiation.
    if error.as_trap_code().is_some() || error.i32_exit_status().is_some() {
        return during(error);
    }
    let too_large = matches!(
        error.kind(),
        ErrorKind::Instantiation(
            InstantiationError::FailedToInstantiateMemory(_) | InstantiationError::FailedToInstantiateTable(_)
        )
    );
    if too_large {
        return End::OutOfMemory;
    }
    End::Invalid(format!("the module cannot be started: {error}"))
}

fn during(error: &Error) -> End {
    if let Some(status) = error.i32_exit_status() {
        let code = if (0..=EXIT_MAX).contains(&status) { status } else { EXIT_MAX };
        return End::Exit(u8::try_from(code).unwrap_or(u8::MAX >> 1));
    }
    match error.as_trap_code() {
        Some(TrapCode::OutOfFuel) => End::OutOfFuel,
        Some(TrapCode::GrowthOperationLimited | TrapCode::OutOfSystemMemory) => End::OutOfMemory,
        _ => End::Trap(format!("the module trapped: {error}")),
    }
}
