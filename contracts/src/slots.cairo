// Where the Job Manager keeps what belongs to one job, or to one worker.
//
// All of it lies side by side behind one hash of the id. A map for each field
// would take that hash for each of them, and again for each reading and writing.
//
// A job: phase 0, worker 1, terms 2 to 5, what was made 6 and 7, payout 8 to 10.
// A worker: address 0, record 1, earnings 2 and 3.

use hash::LegacyHash;
use starknet::storage_access::{StorageBaseAddress, Store, storage_base_address_from_felt252};
use starknet::{ContractAddress, SyscallResultTrait};
use traits::Into;
use ciro_contracts::records::{Deal, Made, Payout, Phase, PhasePacking, Terms, WorkerRecord, WorkerRecordPacking};

const PHASE: u8 = 0;
const WORKER: u8 = 1;
const TERMS: u8 = 2;
const MADE: u8 = 6;
const PAYOUT: u8 = 8;

const ADDRESS: u8 = 0;
const RECORD: u8 = 1;
const EARNINGS: u8 = 2;

#[derive(Copy, Drop)]
struct JobSlots {
    base: StorageBaseAddress
}

#[derive(Copy, Drop)]
struct WorkerSlots {
    base: StorageBaseAddress
}

fn job_slots(id: u128) -> JobSlots {
    JobSlots { base: base_of('ciro.job', id.into()) }
}

fn worker_slots(worker: felt252) -> WorkerSlots {
    WorkerSlots { base: base_of('ciro.worker', worker) }
}

fn base_of(kind: felt252, id: felt252) -> StorageBaseAddress {
    storage_base_address_from_felt252(LegacyHash::<felt252>::hash(kind, id))
}

#[generate_trait]
impl JobSlotsImpl of JobSlotsTrait {
    fn phase(self: JobSlots) -> Phase {
        read(self.base, PHASE)
    }

    fn set_phase(self: JobSlots, phase: Phase) {
        write(self.base, PHASE, phase);
    }

    // Who is assigned; 0: nobody.
    fn worker(self: JobSlots) -> felt252 {
        read(self.base, WORKER)
    }

    fn set_worker(self: JobSlots, worker: felt252) {
        write(self.base, WORKER, worker);
    }

    fn terms(self: JobSlots) -> Terms {
        read(self.base, TERMS)
    }

    // What the terms begin with.
    fn deal(self: JobSlots) -> Deal {
        read(self.base, TERMS)
    }

    fn set_terms(self: JobSlots, terms: Terms) {
        write(self.base, TERMS, terms);
    }

    fn made(self: JobSlots) -> Made {
        read(self.base, MADE)
    }

    fn set_made(self: JobSlots, made: Made) {
        write(self.base, MADE, made);
    }

    // What the payout begins with: 0 until there is one.
    fn shares(self: JobSlots) -> felt252 {
        read(self.base, PAYOUT)
    }

    fn payout(self: JobSlots) -> Payout {
        read(self.base, PAYOUT)
    }

    fn set_payout(self: JobSlots, payout: Payout) {
        write(self.base, PAYOUT, payout);
    }
}

#[generate_trait]
impl WorkerSlotsImpl of WorkerSlotsTrait {
    fn address(self: WorkerSlots) -> ContractAddress {
        read(self.base, ADDRESS)
    }

    fn set_address(self: WorkerSlots, address: ContractAddress) {
        write(self.base, ADDRESS, address);
    }

    fn record(self: WorkerSlots) -> WorkerRecord {
        read(self.base, RECORD)
    }

    fn set_record(self: WorkerSlots, record: WorkerRecord) {
        write(self.base, RECORD, record);
    }

    fn earnings(self: WorkerSlots) -> u256 {
        read(self.base, EARNINGS)
    }

    fn set_earnings(self: WorkerSlots, earnings: u256) {
        write(self.base, EARNINGS, earnings);
    }
}

fn read<T, impl TStore: Store<T>>(base: StorageBaseAddress, offset: u8) -> T {
    TStore::read_at_offset(0, base, offset).unwrap_syscall()
}

fn write<T, impl TStore: Store<T>>(base: StorageBaseAddress, offset: u8, value: T) {
    TStore::write_at_offset(0, base, offset, value).unwrap_syscall()
}
