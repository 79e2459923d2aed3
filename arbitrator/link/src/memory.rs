//! Heap memory, counted per tenant.
//!
//! A tenant's memory use is hard to estimate, because its data grows when decoded and ends up in
//! many places. So the allocator measures it: a header in front of each block names the account of
//! the tenant that allocated the block. That account is credited when the block is freed, on any
//! thread.
//!
//! An allocation never fails because of a budget. The tenant's tasks check their account between
//! steps. In a program without `MeteredAllocator`, all accounts stay at zero.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Mutex;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use crate::sync::lock;

#[derive(Debug)]
pub struct MemoryAccount {
    used_bytes: AtomicUsize,
    budget_bytes: AtomicUsize,
    budget_refusal_count: AtomicUsize,
}

type BlockOwner = Option<&'static MemoryAccount>;

thread_local! {
    // This thread-local is safe to use inside the allocator: it has no destructor and no lazy
    // initialization, so accessing it never allocates.
    static CURRENT_ACCOUNT: Cell<BlockOwner> = const { Cell::new(None) };
}

impl MemoryAccount {
    /// Creates the account on first use. The account is never freed, because heap blocks that point
    /// to it can outlive the tenant.
    pub fn for_tenant(tenant: &str) -> &'static Self {
        static ACCOUNTS: Mutex<BTreeMap<String, &'static MemoryAccount>> =
            Mutex::new(BTreeMap::new());
        let new = Self {
            used_bytes: 0.into(),
            budget_bytes: usize::MAX.into(),
            budget_refusal_count: 0.into(),
        };
        lock(&ACCOUNTS).entry(tenant.to_owned()).or_insert_with(|| Box::leak(Box::new(new)))
    }

    /// Includes the estimated allocator overhead.
    pub fn used_bytes(&self) -> usize {
        self.used_bytes.load(Relaxed)
    }

    /// Returns `usize::MAX` until a budget is set.
    pub fn budget_bytes(&self) -> usize {
        self.budget_bytes.load(Relaxed)
    }

    /// Changes the budget. Nothing is freed here; the tenant's tasks notice the change when they
    /// next check the account.
    pub fn set_budget(&self, bytes: usize) {
        self.budget_bytes.store(bytes, Relaxed);
    }

    pub fn is_over_budget(&self) -> bool {
        self.used_bytes() > self.budget_bytes()
    }

    /// Returns false, and counts a refusal, if `bytes` more would exceed the budget. Nothing is
    /// reserved.
    pub fn fits_or_count_refusal(&self, bytes: usize) -> bool {
        let fits = self.used_bytes().saturating_add(bytes) <= self.budget_bytes();
        self.budget_refusal_count.fetch_add(usize::from(!fits), Relaxed);
        fits
    }

    pub fn budget_refusal_count(&self) -> usize {
        self.budget_refusal_count.load(Relaxed)
    }

    /// Covers only the allocations that `work` makes on the calling thread.
    pub fn charge_allocations<T>(&'static self, work: impl FnOnce() -> T) -> T {
        struct RestoreOwnerOnDrop(BlockOwner);
        impl Drop for RestoreOwnerOnDrop {
            fn drop(&mut self) {
                CURRENT_ACCOUNT.set(self.0);
            }
        }
        let _restore = RestoreOwnerOnDrop(CURRENT_ACCOUNT.replace(Some(self)));
        work()
    }

    /// Charges the allocations of every poll, on whichever thread runs it.
    pub fn charge_task_allocations<F: Future>(
        &'static self,
        task: F,
    ) -> impl Future<Output = F::Output> {
        let mut task = Box::pin(task);
        poll_fn(move |cx| self.charge_allocations(|| task.as_mut().poll(cx)))
    }
}

/// Wraps the system allocator. Accounts work only if this is the `#[global_allocator]`.
#[derive(Debug)]
pub struct MeteredAllocator;

impl MeteredAllocator {
    pub fn is_installed() -> bool {
        let probe = MemoryAccount::for_tenant("");
        let _block = probe.charge_allocations(|| std::hint::black_box(Box::new(0_u8)));
        probe.used_bytes() > 0
    }
}

/// Returns `layout` extended by a `BlockOwner` header in front, and the offset of the caller's data
/// within it.
fn layout_with_header(layout: Layout) -> Option<(Layout, usize)> {
    Layout::new::<BlockOwner>().extend(layout).ok()
}

/// Models glibc's malloc: one word of overhead, 16-byte granularity and a minimum of 32 bytes.
fn estimate_heap_bytes(block: Layout) -> usize {
    (block.size() + 8).next_multiple_of(16).max(32)
}

/// Charges the block to `owner`, and returns a pointer past the header.
///
/// # Safety
/// `allocate` returns null, or a block of the layout that it is given.
unsafe fn alloc_with_header(
    layout: Layout,
    owner: BlockOwner,
    allocate: impl FnOnce(Layout) -> *mut u8,
) -> *mut u8 {
    let Some((block_layout, offset)) = layout_with_header(layout) else {
        return std::ptr::null_mut();
    };
    let block = allocate(block_layout);
    if block.is_null() {
        return block;
    }
    if let Some(account) = owner {
        account.used_bytes.fetch_add(estimate_heap_bytes(block_layout), Relaxed);
    }
    // SAFETY: the block has room for an owner at its start, and for the caller's part at `offset`.
    unsafe {
        block.cast::<BlockOwner>().write_unaligned(owner);
        block.add(offset)
    }
}

/// Returns the start and the layout of the whole block, header included, and the block's owner.
///
/// # Safety
/// [`alloc_with_header`] has returned `ptr` for this layout, and the block is not freed.
unsafe fn read_block_header(ptr: *mut u8, layout: Layout) -> (*mut u8, Layout, BlockOwner) {
    // SAFETY: `alloc_with_header` computed the same layout and offset, and wrote the owner at the
    // start of the block.
    unsafe {
        let (block_layout, offset) = layout_with_header(layout).unwrap_unchecked();
        let block = ptr.sub(offset);
        (block, block_layout, block.cast::<BlockOwner>().read_unaligned())
    }
}

fn credit_freed_block(owner: BlockOwner, block: Layout) {
    if let Some(account) = owner {
        account.used_bytes.fetch_sub(estimate_heap_bytes(block), Relaxed);
    }
}

// SAFETY: each block comes from the system and goes back with the same, extended layout. Nothing
// here allocates or unwinds.
unsafe impl GlobalAlloc for MeteredAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the extended layout is never empty.
        unsafe {
            alloc_with_header(layout, CURRENT_ACCOUNT.get(), |block_layout| {
                System.alloc(block_layout)
            })
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the extended layout is never empty.
        unsafe {
            alloc_with_header(layout, CURRENT_ACCOUNT.get(), |block_layout| {
                System.alloc_zeroed(block_layout)
            })
        }
    }

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        // SAFETY: the caller has the block from this allocator, with this layout.
        unsafe {
            let (block, block_layout, owner) = read_block_header(ptr, layout);
            credit_freed_block(owner, block_layout);
            System.dealloc(block, block_layout);
        }
    }

    unsafe fn realloc(&self, ptr: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller has the block from this allocator, with this layout, and promises a
        // valid size. The offset stays the same, because it depends on the alignment alone.
        unsafe {
            let (block, old, owner) = read_block_header(ptr, layout);
            let new_layout = Layout::from_size_align_unchecked(size, layout.align());
            let payer = CURRENT_ACCOUNT.get().or(owner);
            let moved =
                alloc_with_header(new_layout, payer, |new| System.realloc(block, old, new.size()));
            if !moved.is_null() {
                credit_freed_block(owner, old);
            }
            moved
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[global_allocator]
    static ALLOCATOR: MeteredAllocator = MeteredAllocator;

    #[test]
    fn block_is_charged_until_freed_on_any_thread() {
        assert!(MeteredAllocator::is_installed());
        let (ours, theirs) =
            (MemoryAccount::for_tenant("ours"), MemoryAccount::for_tenant("theirs"));
        ours.set_budget(1 << 20);
        let mut bytes = ours.charge_allocations(|| vec![7_u8; 1_000]);
        assert!(
            ours.used_bytes() >= 1_000
                && ours.fits_or_count_refusal(0)
                && !ours.fits_or_count_refusal(1 << 20)
        );
        bytes.resize(2 << 20, 7);
        assert!(ours.is_over_budget() && bytes.iter().all(|byte| *byte == 7));
        std::thread::spawn(|| theirs.charge_allocations(|| drop(bytes))).join().unwrap();
        assert_eq!((ours.used_bytes(), theirs.used_bytes()), (0, 0));
    }

    #[test]
    fn allocator_preserves_alignment_and_zeroing() {
        #[derive(Clone)]
        #[repr(align(4096))]
        struct PageAlignedByte(u8);
        let mut pages = vec![PageAlignedByte(1)];
        pages.resize(50, PageAlignedByte(2));
        assert_eq!((pages.as_ptr().addr() % 4096, pages[0].0), (0, 1));
        assert!(std::hint::black_box(vec![0_u8; 100]).iter().all(|byte| *byte == 0));
    }

    #[test]
    fn panic_restores_current_account() {
        let account = MemoryAccount::for_tenant("broken");
        std::panic::catch_unwind(|| account.charge_allocations(|| panic!("an invariant")))
            .unwrap_err();
        assert!(CURRENT_ACCOUNT.get().is_none());
    }
}
