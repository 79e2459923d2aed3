//! Heap memory, counted per tenant.
//!
//! A tenant's data grows when it is decoded, and ends up in many places. So this module does not
//! estimate. The allocator stores in front of each block which tenant's work requested it. That
//! tenant is credited when the block is freed, on any thread.
//!
//! An allocation never fails because of a budget. The tenant's tasks look at their account
//! between their steps. In a program without the [`Metered`] allocator all accounts stay at zero.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Mutex;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use crate::sync::lock;

/// What one tenant holds, and what it may hold.
#[derive(Debug)]
pub struct Account {
    used: AtomicUsize,
    budget: AtomicUsize,
    refused: AtomicUsize,
}

type Owner = Option<&'static Account>;

thread_local! {
    // It has no destructor and no lazy initialization, so the allocator can use it.
    static CURRENT: Cell<Owner> = const { Cell::new(None) };
}

impl Account {
    /// The account of a tenant. It is never freed, because blocks can outlive their tenant.
    pub fn of(tenant: &str) -> &'static Self {
        static ALL: Mutex<BTreeMap<String, &'static Account>> = Mutex::new(BTreeMap::new());
        let new = Self { used: 0.into(), budget: usize::MAX.into(), refused: 0.into() };
        lock(&ALL).entry(tenant.to_owned()).or_insert_with(|| Box::leak(Box::new(new)))
    }

    /// Bytes that the tenant holds now.
    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// Bytes that it may hold. A new account has no limit.
    pub fn budget(&self) -> usize {
        self.budget.load(Relaxed)
    }

    /// Changes the budget, with effect from the tenant's next step.
    pub fn set_budget(&self, bytes: usize) {
        self.budget.store(bytes, Relaxed);
    }

    /// Whether the tenant holds more than its budget.
    pub fn is_exceeded(&self) -> bool {
        self.used() > self.budget()
    }

    /// Whether the budget has room for input that needs `more` bytes. A refusal is counted.
    pub fn admit(&self, more: usize) -> bool {
        let fits = self.used().saturating_add(more) <= self.budget();
        self.refused.fetch_add(usize::from(!fits), Relaxed);
        fits
    }

    /// How often [`Self::admit`] has refused.
    pub fn refused(&self) -> usize {
        self.refused.load(Relaxed)
    }

    /// Runs `work` and charges its allocations to this account.
    pub fn charge<T>(&'static self, work: impl FnOnce() -> T) -> T {
        struct Restore(Owner);
        impl Drop for Restore {
            fn drop(&mut self) {
                CURRENT.set(self.0);
            }
        }
        let _also_after_a_panic = Restore(CURRENT.replace(Some(self)));
        work()
    }

    /// The same for a task.
    pub fn charge_task<F: Future>(&'static self, task: F) -> impl Future<Output = F::Output> {
        let mut task = Box::pin(task);
        poll_fn(move |cx| self.charge(|| task.as_mut().poll(cx)))
    }
}

/// The system's allocator with accounts. Make it the `#[global_allocator]`.
#[derive(Debug)]
pub struct Metered;

impl Metered {
    /// Whether it is the allocator of this program.
    pub fn is_installed() -> bool {
        let probe = Account::of("");
        let _block = probe.charge(|| std::hint::black_box(Box::new(0_u8)));
        probe.used() > 0
    }
}

/// The layout of a block with its owner in front, and the offset of the caller's part.
fn with_owner(layout: Layout) -> Option<(Layout, usize)> {
    Layout::new::<Owner>().extend(layout).ok()
}

/// What a block takes from the system. glibc adds a word and rounds up.
fn cost(block: Layout) -> usize {
    (block.size() + 8).next_multiple_of(16).max(32)
}

/// Gets a block from the system with `get`, and notes its owner.
///
/// # Safety
/// `get` returns null, or a block of the layout that it is given.
unsafe fn take(layout: Layout, owner: Owner, get: impl FnOnce(Layout) -> *mut u8) -> *mut u8 {
    let Some((whole, offset)) = with_owner(layout) else { return std::ptr::null_mut() };
    let block = get(whole);
    if block.is_null() {
        return block;
    }
    if let Some(account) = owner {
        account.used.fetch_add(cost(whole), Relaxed);
    }
    // SAFETY: the block has room for an owner at its start, and for the caller's part at `offset`.
    unsafe {
        block.cast::<Owner>().write_unaligned(owner);
        block.add(offset)
    }
}

/// The start, layout and owner of a block.
///
/// # Safety
/// [`take`] has returned `at` for this layout, and the block is not freed.
unsafe fn find(at: *mut u8, layout: Layout) -> (*mut u8, Layout, Owner) {
    // SAFETY: `take` has computed the same offset, and has written the owner there.
    unsafe {
        let (whole, offset) = with_owner(layout).unwrap_unchecked();
        let block = at.sub(offset);
        (block, whole, block.cast::<Owner>().read_unaligned())
    }
}

fn credit(owner: Owner, block: Layout) {
    if let Some(account) = owner {
        account.used.fetch_sub(cost(block), Relaxed);
    }
}

// SAFETY: each block comes from the system and goes back with the same, extended layout. Nothing
// here allocates or unwinds.
unsafe impl GlobalAlloc for Metered {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the extended layout is never empty.
        unsafe { take(layout, CURRENT.get(), |whole| System.alloc(whole)) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the extended layout is never empty.
        unsafe { take(layout, CURRENT.get(), |whole| System.alloc_zeroed(whole)) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        // SAFETY: the caller has the block from this allocator, with this layout.
        unsafe {
            let (block, whole, owner) = find(at, layout);
            credit(owner, whole);
            System.dealloc(block, whole);
        }
    }

    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the same, and the caller promises a valid size. The offset stays, because it
        // depends on the alignment alone.
        unsafe {
            let (block, old, owner) = find(at, layout);
            let wanted = Layout::from_size_align_unchecked(size, layout.align());
            let payer = CURRENT.get().or(owner);
            let moved = take(wanted, payer, |new| System.realloc(block, old, new.size()));
            if !moved.is_null() {
                credit(owner, old);
            }
            moved
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[global_allocator]
    static HEAP: Metered = Metered;

    #[test]
    fn a_block_is_charged_until_any_thread_frees_it() {
        assert!(Metered::is_installed());
        let (ours, theirs) = (Account::of("ours"), Account::of("theirs"));
        ours.set_budget(1 << 20);
        let mut bytes = ours.charge(|| vec![7_u8; 1_000]);
        assert!(ours.used() >= 1_000 && ours.admit(0) && !ours.admit(1 << 20));
        bytes.resize(2 << 20, 7);
        assert!(ours.is_exceeded() && bytes.iter().all(|byte| *byte == 7));
        std::thread::spawn(|| theirs.charge(|| drop(bytes))).join().unwrap();
        assert_eq!((ours.used(), theirs.used()), (0, 0));
    }

    #[test]
    fn blocks_keep_their_alignment_and_their_zeros() {
        #[derive(Clone)]
        #[repr(align(4096))]
        struct Page(u8);
        let mut pages = vec![Page(1)];
        pages.resize(50, Page(2));
        assert_eq!((pages.as_ptr().addr() % 4096, pages[0].0), (0, 1));
        assert!(std::hint::black_box(vec![0_u8; 100]).iter().all(|byte| *byte == 0));
    }

    #[test]
    fn a_tenant_that_panics_does_not_pay_for_the_next_one() {
        let account = Account::of("broken");
        std::panic::catch_unwind(|| account.charge(|| panic!("an invariant"))).unwrap_err();
        assert!(CURRENT.get().is_none());
    }
}
