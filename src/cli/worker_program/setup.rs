//! `setup`: asks the owner, tests the cluster and the machine, and writes a configuration. It writes nothing before
//! the last answer.

use std::io::{IsTerminal as _, Write as _};
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};

use ciro_base::files;
use ciro_domain::Price;
use ciro_domain::access::{TicketRefusal, WorkerInvitation};
use ciro_domain::basics::plural::counted;
use ciro_domain::jobs::job::TIMEOUT_MAX_SECS;
use ciro_mesh::Identity;
use ciro_worker::Settings;
use ciro_worker::cluster::moving::LEARNED_FILE;
use ciro_worker::config::args::{Args, Setup};
use ciro_worker::owner::status::Market;
use ciro_worker::owner::survey;
use tokio::runtime::Runtime;
use toml::toml;

use super::questions::{self, Draft, Flag, Interview, is_yes, list};
use super::{client_code, job_types, ollama, package_service, places, replacement, service, status};
use crate::error::{Failure, Kind, printable};
use crate::node::service_manager::has_systemd;
use crate::submit::mebibytes;
use crate::terminal::output::{self, say};

/// The highest value of `inputs.cache_bytes` and `outputs.store_bytes`.
const CACHE_MAX_BYTES: i64 = 1 << 40;

const NO_RUNS: &str = "warning: this worker will get no `ciro run` and no functions, because it has no container engine. \
                       Install podman, or add --run-here. Then repeat this command with --overwrite and the same answers";

const OVERWRITE: &str = "edit it, or set --overwrite, which keeps only its limits, hours and prices, and those only with --yes. \
                         A dismissed worker needs only the operator's `worker admit`";

const NEEDS_CPU_PRICE: &str =
    "a price for GPUs needs one for CPUs, or jobs without a GPU use this PC for free. Name one, or 0 to allow that";

const NO_KNOWN_PRICE: &str = "no other worker's price is known. Name yours, with the unit, or 0 to work for free";

const DOUBT: &str = "This address is shorter than usual. Does the account exist?";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Setup,
    /// With the worker's secret of a person's invitation.
    Join(WorkerInvitation),
}

pub(super) struct Answers {
    pub config: PathBuf,
    pub settings: Settings,
    /// Set if the worker runs images.
    pub engine: Option<&'static str>,
    text: String,
    market: Market,
}

pub(super) fn run(args: &Args, flags: &Setup) -> Result<(), Failure> {
    let answers = ask(args, flags, Purpose::Setup)?;
    if flags.service {
        return start_service(&answers);
    }
    let Answers { config, settings, engine, market, .. } = &answers;
    let of_money = if market.has_money() { settings.money_warnings(market.is_unit) } else { vec![] };
    let of_unit = settings.price_list.unit_warning(market.currency.as_ref());
    for warning in settings.all_warnings().into_iter().chain(of_money).chain(of_unit) {
        say(&format!("warning: {warning}"));
    }
    let unit = write(&answers)?;
    output::line(&service::instructions(config, &unit, *engine))
}

/// Before the command's name, these would set nothing in the file.
fn refuse_options_of_a_run(args: &Args) -> Result<(), Failure> {
    let given = [
        (args.price.is_some(), "write --price after the command's name"),
        (args.payout_address.is_some(), "write --payout-address after the command's name"),
        (args.region.is_some(), "set worker.region in the file afterwards, in place of --region"),
        (args.max_parallel_jobs.is_some(), "use --cpus after the command's name, in place of --max-parallel-jobs"),
    ];
    let Some((_, hint)) = given.into_iter().find(|(is_given, _)| *is_given) else { return Ok(()) };
    Err(Failure::usage("an option for a running worker does not go into the new configuration").hint(hint))
}

pub(super) fn ask(args: &Args, flags: &Setup, purpose: Purpose) -> Result<Answers, Failure> {
    refuse_options_of_a_run(args)?;
    let (config, data_dir) = places(args, flags)?;
    let flags = &replacement::with_earlier_terms(flags, &config);
    if purpose != Purpose::Setup || flags.service {
        replacement::check(args, flags, &config, &data_dir)?;
    }
    if flags.run_here && !flags.service {
        client_code::check_account()?;
    }
    let mut interview = Interview { draft: first_draft(args, purpose, &data_dir)?, takes_defaults: flags.yes };
    let runtime = Runtime::new()?;
    let cluster =
        ask_cluster(&mut interview, &[&args.coordinator[..], &flags.coordinator].concat(), purpose, &runtime)?;
    check_cluster(&cluster, flags, purpose, &data_dir)?;
    if flags.run_here {
        client_code::try_sandbox(&runtime)?;
    }
    let market = cluster.market;
    // `setup` keeps its questions, because scripts pipe their answers in order.
    let skips_money = purpose != Purpose::Setup && !market.has_money();
    if !skips_money {
        say(&describe_money(&market));
        interview.draft.set("limits", "max_unpaid_percent", 50);
    }
    ask_name(&mut interview, flags)?;
    let needs_no_account = market.is_unit && std::io::stdin().is_terminal();
    interview.skipping(skips_money || needs_no_account, |interview| ask_payment(interview, flags, &market))?;
    let has_gpus = ask_share(&mut interview, flags)?;
    interview.skipping(skips_money, |interview| ask_prices(interview, flags, &market, has_gpus, purpose))?;
    let engine = job_types::ask(&mut interview, flags, has_gpus, &runtime)?;
    let runs_client_code = engine.is_some() || flags.run_here;
    propose_keep_warm(&mut interview, runs_client_code);
    job_types::offer_directories(&mut interview.draft, flags, runs_client_code, &config)?;
    ask_disk(&mut interview, flags, &data_dir)?;
    ask_downloads(&mut interview, flags)?;
    ollama::ask(&mut interview, flags, &market, skips_money, &runtime)?;
    job_types::ask_ssh(&mut interview, flags)?;
    ask_longest_run(&mut interview, flags, purpose)?;
    replacement::keep_other_terms(&mut interview.draft, flags, &config);
    let settings = interview.draft.check().map_err(Failure::usage)?;
    if purpose != Purpose::Setup && flags.run.is_none() && !runs_client_code {
        say(NO_RUNS);
    }
    if cluster.needs_invitation && settings.invitation.is_none() {
        say(
            "The cluster is closed. Ask its operator for an invitation, and use it with `ciro-worker join --overwrite`.",
        );
    }
    let text =
        format!("# `ciro-worker generate-config FILE` explains these keys and all others.\n\n{}", interview.draft.0);
    Ok(Answers { config, settings, engine, text, market })
}

/// This is no question, because scripts pipe their answers in order.
fn propose_keep_warm(interview: &mut Interview, runs_functions: bool) {
    if runs_functions {
        interview.draft.set("worker", "max_keep_warm_secs", 300);
        say(
            "A client's idle process is kept for up to 5 minutes, without a GPU. worker.max_keep_warm_secs changes that.",
        );
    }
}

pub(super) fn start_service(answers: &Answers) -> Result<(), Failure> {
    summary(answers)?;
    package_service::start(&answers.text, answers.engine, &answers.settings)
}

fn first_draft(args: &Args, purpose: Purpose, data_dir: &Path) -> Result<Draft, Failure> {
    let mut draft = Draft(toml! {
        limits = { low_priority = true, enforce_share = true }
        jobs = { wasm = { builtin = "wasm" } }
    });
    draft.set("worker", "data_dir", data_dir.display().to_string());
    let invitation = match purpose {
        Purpose::Join(secret) => Some(secret),
        Purpose::Setup => args.read_invitation().map_err(Failure::usage)?,
    };
    if let Some(invitation) = invitation {
        draft.set("network", "invitation", invitation.to_string());
    }
    Ok(draft)
}

/// Fails if the invitation, `--run-here` or `--offer-dir` would not work in this cluster.
fn check_cluster(cluster: &survey::Cluster, flags: &Setup, purpose: Purpose, data_dir: &Path) -> Result<(), Failure> {
    let key = Some(data_dir.join("worker.key")).filter(|key| key.exists());
    let own = key.and_then(|key| Identity::load_or_create(&key).ok()).map(|identity| identity.id());
    let refusal = match &cluster.invitation {
        None if purpose != Purpose::Setup => TicketRefusal::Unknown.to_string(),
        Some(state) if own.is_none_or(|own| state.worker[..] != own.0) => printable(&state.refusal),
        _ => String::new(),
    };
    if !refusal.is_empty() {
        return Err(Failure::new(Kind::Refused, refusal).hint("ask the cluster's operator for a new invitation"));
    }
    let is_unused = cluster.invitation.as_ref().is_some_and(|state| state.worker.is_empty());
    if let Some(own) = own.filter(|_| is_unused && data_dir.join(LEARNED_FILE).exists()) {
        say(&format!(
            "warning: this machine keeps the key of the worker {own}. If it is a copy of another machine, the two would \
             disconnect each other, and the invitation would be used up. In that case, first stop the worker here and \
             remove {}",
            data_dir.join("worker.key").display()
        ));
    }
    let option = flags.run_here.then_some("--run-here").or(flags.offer_dir.first().map(|_| "--offer-dir"));
    if let Some(option) = option.filter(|_| !cluster.needs_invitation) {
        let hint = "its operator closes it with `ciro-coordinator worker admission closed`";
        return Err(
            Failure::new(Kind::Refused, format!("{option} needs a closed cluster, and this one is open")).hint(hint)
        );
    }
    Ok(())
}

/// The configuration and the data directory.
fn places(args: &Args, flags: &Setup) -> Result<(PathBuf, PathBuf), Failure> {
    let config = match flags.service {
        true => package_service::check(args)?,
        false => std::path::absolute(args.config.clone().map_or_else(places::own_config, Ok)?)?,
    };
    if config.exists() && !flags.overwrite && (!flags.service || package_service::has_run()) {
        return Err(Failure::usage(format!("{} exists", config.display())).hint(OVERWRITE));
    }
    let data_dir = if flags.service { places::PACKAGE_DATA_DIR.into() } else { data_dir(args, &config)? };
    Ok((config, data_dir))
}

/// A configuration that is replaced keeps its directory, because the key in it has the reputation and the earnings.
fn data_dir(args: &Args, config: &Path) -> Result<PathBuf, Failure> {
    let path = match &args.data_dir {
        Some(path) => path.clone(),
        None if config.exists() => places::data_dir_in(Some(config), args).map_err(|it| it.hint("set --data-dir"))?,
        None => places::own_data_dir()?,
    };
    Ok(std::path::absolute(path)?)
}

fn ask_cluster(
    interview: &mut Interview,
    given: &[String],
    purpose: Purpose,
    runtime: &Runtime,
) -> Result<survey::Cluster, Failure> {
    let given = Some(given.join(",")).filter(|given| !given.is_empty());
    let is_joining = purpose != Purpose::Setup;
    let source = if is_joining { "the invitation" } else { "--coordinator" };
    let cluster = interview.ask("Address of a coordinator", (source, &given), "", |draft, answer| {
        draft.set("network", "coordinators", list(answer));
        let settings = draft.check()?;
        say("Connecting…");
        runtime.block_on(survey::cluster(settings, is_joining)).map_err(|why| format!("no coordinator answers: {why}"))
    })?;
    say(&format!("The network {} answers.", printable(&cluster.network)));
    Ok(cluster)
}

fn describe_money(market: &Market) -> String {
    match &market.currency {
        Some(unit) if market.is_unit => format!("It counts in {}, and its operator pays by hand.", unit.symbol()),
        Some(currency) => format!("It pays in {}.", currency.symbol()),
        None if market.settles => "It pays on chain; amounts are in its token's smallest unit.".to_owned(),
        None => "It reports no payments on chain, so amounts are plain numbers.".to_owned(),
    }
}

fn ask_name(interview: &mut Interview, flags: &Setup) -> Result<(), Failure> {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    interview.ask("Name of this worker", ("--name", &flags.name), host.trim(), |draft, answer| {
        draft.set("worker", "name", answer);
        Ok(())
    })
}

fn ask_payment(interview: &mut Interview, flags: &Setup, market: &Market) -> Result<(), Failure> {
    let flag = ("--payout-address", &flags.payout_address);
    let has_address = interview.ask("Your account on Starknet, 0x…", flag, "", |draft, answer| {
        draft.set("worker", "payout_address", answer);
        let settings = draft.check()?;
        if settings.doubt_about_address().is_some() && flags.payout_address.is_none() && !questions::confirms(DOUBT) {
            return Err("copy the whole address from your wallet".to_owned());
        }
        match settings.capabilities.payout_address {
            None if !answer.is_empty() => {
                Err("this is too short for Starknet. Is it an address on Ethereum?".to_owned())
            }
            address => Ok(address.is_some()),
        }
    })?;
    let usual = if has_address && market.settles { "yes" } else { "no" };
    interview.ask(
        "Take only jobs that are paid on chain?",
        ("--only-settled", &flags.only_settled),
        usual,
        |draft, answer| {
            let only_settled = is_yes(answer)?;
            if only_settled && !market.settles {
                return Err("this cluster does not pay on chain, so the worker would get no jobs".to_owned());
            }
            draft.set("price", "only_settled", only_settled);
            Ok(())
        },
    )
}

/// Returns whether GPUs are offered, now or when they work again.
fn ask_share(interview: &mut Interview, flags: &Setup) -> Result<bool, Failure> {
    let Settings { capabilities: has, gpus, .. } = interview.draft.check().map_err(Failure::usage)?;
    say(&format!("This machine has {} and {} MiB of memory.", counted(has.cpu_cores, "CPU"), has.ram_mb));
    gpus.problems().iter().for_each(|problem| say(&format!("warning: {}", printable(problem))));
    match has.gpu_count {
        0 if gpus.may_have_any() => say("Its GPUs will be offered when they work."),
        0 => say("It has no NVIDIA GPU."),
        count => say(&format!("Its GPUs answer: {count} × {}, {} MiB.", printable(&has.gpu_model), has.gpu_memory_mb)),
    }
    interview.ask(
        "CPUs to offer",
        ("--cpus", &flags.cpus),
        &has.cpu_cores.div_ceil(2).to_string(),
        |draft, answer| {
            let cpus = answer.parse::<NonZeroU32>().map_err(|_| "expected a whole number, 1 or more")?;
            draft.set("capabilities", "cpu_cores", cpus.get());
            Ok(())
        },
    )?;
    interview.ask(
        "Memory to offer",
        ("--memory", &flags.memory),
        &format!("{} MiB", has.ram_mb / 2),
        |draft, answer| {
            let size = i64::try_from(mebibytes(answer)?).ok().filter(|size| *size > 0);
            draft.set("capabilities", "ram_mb", size.ok_or("expected a size that this machine has")?);
            Ok(())
        },
    )?;
    let offered = ask_gpus(interview, flags, has.gpu_count, gpus.may_have_any())?;
    interview.ask(
        "Hours, such as mon-fri 18:00-08:00, sat-sun",
        ("--hours", &flags.hours),
        "always",
        |draft, answer| {
            draft.set("worker", "hours", if answer == "always" { vec![] } else { list(answer) });
            Ok(offered)
        },
    )
}

/// Only the owner's answer 0 switches GPUs off. Those that do not answer now stay on, for the time after a reboot.
fn ask_gpus(interview: &mut Interview, flags: &Setup, working: u32, may_have_any: bool) -> Result<bool, Failure> {
    if working == 0 && flags.gpus.is_none() {
        return Ok(may_have_any);
    }
    interview.ask("GPUs to offer", ("--gpus", &flags.gpus), &working.to_string(), |draft, answer| {
        let count: u32 = answer.parse().map_err(|_| "expected a whole number")?;
        draft.set("capabilities", "use_gpus", count > 0);
        draft.set("capabilities", "gpu_count", count);
        Ok(count > 0)
    })
}

fn ask_prices(
    interview: &mut Interview,
    flags: &Setup,
    market: &Market,
    has_gpus: bool,
    purpose: Purpose,
) -> Result<(), Failure> {
    match status::going_prices(market).join(", ").as_str() {
        _ if interview.takes_defaults && !market.has_money() => {}
        "" => say("No prices of other workers are known."),
        prices => say(&format!("Other workers ask {}.", printable(prices))),
    }
    let others = market.hourly_prices;
    let per_gpu_hour = flags.per_gpu_hour.clone().or_else(|| (!has_gpus).then(|| "0".to_owned()));
    // Scripts pipe the answers of `setup`, and rely on its defaults.
    let is_join = purpose != Purpose::Setup;
    let must_choose = is_join && market.is_unit && flags.price.is_none();
    let usual = if must_choose && others.per_gpu.0 == 0 { Err(NO_KNOWN_PRICE) } else { Ok(others.per_gpu) };
    let flag = ("--per-gpu-hour", &per_gpu_hour);
    let per_gpu = ask_price(interview, "Price per GPU hour", flag, "per_gpu_hour", usual, market)?;
    let usual = match others.per_cpu {
        Price(0) if is_join && per_gpu.0 > 0 => Err(NEEDS_CPU_PRICE),
        Price(0) if must_choose => Err(NO_KNOWN_PRICE),
        known => Ok(known),
    };
    let flag = ("--per-cpu-hour", &flags.per_cpu_hour);
    let per_cpu = ask_price(interview, "Price per CPU hour", flag, "per_cpu_hour", usual, market)?;
    let flag = ("--per-memory-gb-hour", &flags.per_memory_gb_hour);
    ask_price(interview, "Price per GB hour of memory", flag, "per_memory_gb_hour", Ok(others.per_memory_gb), market)?;
    // Without a price for the CPU, the defaults would make jobs free. But a job's bill is no price for hours of a GPU.
    let needs_price = per_cpu.0 == 0 && !has_gpus && others.per_gpu.0 == 0 && !must_choose;
    let going = market.going_prices.values().copied().filter(|price| price.0 > 0 && needs_price).min();
    ask_price(
        interview,
        "Price added to each job",
        ("--price", &flags.price),
        "default",
        Ok(going.unwrap_or_default()),
        market,
    )
    .map(drop)
}

fn ask_price(
    interview: &mut Interview,
    question: &str,
    flag: Flag<'_>,
    key: &str,
    usual: Result<Price, &str>,
    market: &Market,
) -> Result<Price, Failure> {
    interview.ask_price(question, flag, usual, market, |draft, amount| draft.set("price", key, amount))
}

/// This question and the next come last, so that scripts which pipe the other answers get their defaults.
fn ask_disk(interview: &mut Interview, flags: &Setup, data_dir: &Path) -> Result<(), Failure> {
    let free = data_dir.ancestors().find_map(|path| ciro_blobs::disk::space(path).ok()).map_or(0, |it| it.free_bytes);
    let usual = format!("{} MiB", (free >> 21).max(1));
    interview.ask("Disk space to offer", ("--disk", &flags.disk), &usual, |draft, answer| {
        let size = i64::try_from(mebibytes(answer)?).ok().filter(|size| *size > 0);
        let size = size.ok_or("expected a size, such as 50g")?;
        draft.set("limits", "disk_mb", size);
        // The worker makes room within the disk by itself, so that is the only limit which an owner must ever change.
        for (section, key) in [("inputs", "max_bytes"), ("inputs", "cache_bytes"), ("outputs", "store_bytes")] {
            draft.set(section, key, CACHE_MAX_BYTES);
        }
        Ok(())
    })
}

fn ask_downloads(interview: &mut Interview, flags: &Setup) -> Result<(), Failure> {
    let question = "Download files from public https addresses that clients name?";
    interview.ask(question, ("--downloads", &flags.downloads), "no", |draft, answer| {
        draft.set("inputs", "schemes", Vec::from_iter(is_yes(answer)?.then_some("https")));
        Ok(())
    })
}

/// `setup` takes only the option, because scripts pipe its answers in order.
fn ask_longest_run(interview: &mut Interview, flags: &Setup, purpose: Purpose) -> Result<(), Failure> {
    if purpose == Purpose::Setup && flags.longest_run.is_none() {
        return Ok(());
    }
    let question = "Longest run to accept, such as 12h";
    interview.ask(question, ("--longest-run", &flags.longest_run), "7d", |draft, answer| {
        let secs = ciro_base::text_input::parse_duration(answer, 1_000).and_then(|secs| u32::try_from(secs).ok());
        let secs = secs.filter(|secs| (1..=TIMEOUT_MAX_SECS).contains(secs));
        draft.set("limits", "max_run_secs", secs.ok_or("expected a duration with its unit, such as 12h, up to 7d")?);
        Ok(())
    })
}

/// Writes the files of a worker of this account. Returns the path of its unit.
pub(super) fn write(answers: &Answers) -> Result<PathBuf, Failure> {
    let Answers { config, engine, text, .. } = answers;
    let name =
        config.file_stem().unwrap_or_default().to_string_lossy().replace(|it: char| !it.is_ascii_alphanumeric(), "-");
    let unit = config.with_file_name(format!("ciro-{name}.service"));
    let order = if *engine == Some("podman") && has_systemd() { service::podman_order(&unit)? } else { vec![] };
    let own = [(unit.clone(), service::unit(&std::env::current_exe()?, config)), (config.clone(), text.clone())];
    for (path, text) in order.into_iter().chain(own) {
        let mode = if path == *config && answers.settings.invitation.is_some() { files::PRIVATE } else { files::USUAL };
        let publish =
            |()| files::publish(&files::temporary_name(&path), &path, mode, |it| it.write_all(text.as_bytes()));
        let written = files::make_directory(files::parent(&path)).and_then(publish);
        written.map_err(|error| Failure::new(Kind::Failed, format!("write {}: {error}", path.display())))?;
    }
    summary(answers)?;
    Ok(unit)
}

fn summary(Answers { settings, config, .. }: &Answers) -> Result<(), Failure> {
    output::line(&format!("\nThe configuration is {}. Prices: {}.", config.display(), settings.price_list.describe()))?;
    output::line(&format!("Hours: {}.", settings.owner.hours.describe()))?;
    output::line(&format!("Longest run: {}.", output::duration(settings.file.limits.max_run_secs.into())))?;
    output::line(&format!("Disk: {} MiB.", settings.file.limits.disk_mb))?;
    output::line(&format!("The worker keeps its key in {}.", settings.data_dir.display()))
}
