//! Lookups in the kernel's connection tracking table. A lookup neither creates nor refreshes an entry.

use core::ffi::c_void;
use core::mem::transmute;

use aya_ebpf::EbpfContext;
use aya_ebpf::programs::{TcContext, XdpContext};
use ebpf_common::imports::{IS_LINKED, RELEASE, SKB_LOOKUP, XDP_LOOKUP};
use ebpf_common::inbound::Conntrack;
use ebpf_common::packet::Flow;
use ebpf_common::table::Family;

use crate::tables::first_four;

/// `BPF_F_CURRENT_NETNS`: the network namespace of the packet's device.
const CURRENT_NAMESPACE: i32 = -1;
const UDP: u8 = 17;
/// `-ENOENT`.
const NO_ENTRY: i32 = -2;

type IsLinked = unsafe extern "C" fn() -> u64;
type LookUp =
    unsafe extern "C" fn(*mut c_void, *mut c_void, u32, *mut LookupOptions, u32) -> *mut c_void;
type Release = unsafe extern "C" fn(*mut c_void);

/// `struct bpf_ct_opts` of Linux 6.0. Later kernels accept this size too, and then look in the default zone.
#[repr(C)]
struct LookupOptions {
    namespace: i32,
    error: i32,
    protocol: u8,
    direction: u8,
    reserved: [u8; 2],
}

/// One member of `struct bpf_sock_tuple`, in network byte order. Its size tells the kernel the address family.
#[repr(C, align(4))]
struct SocketTuple<const ADDRESS_BYTES: usize> {
    source: [u8; ADDRESS_BYTES],
    destination: [u8; ADDRESS_BYTES],
    source_port: u16,
    destination_port: u16,
}

/// The table of the packet's network namespace. `LOOKUP` is the import that accepts this kind of context.
pub(crate) struct KernelConntrack<const LOOKUP: i32> {
    context: *mut c_void,
}

impl KernelConntrack<SKB_LOOKUP> {
    #[inline(always)]
    pub(crate) fn at_tcx(context: &TcContext) -> Self {
        Self {
            context: context.as_ptr(),
        }
    }
}

impl KernelConntrack<XDP_LOOKUP> {
    #[inline(always)]
    pub(crate) fn at_xdp(context: &XdpContext) -> Self {
        Self {
            context: context.as_ptr(),
        }
    }
}

impl<const LOOKUP: i32> KernelConntrack<LOOKUP> {
    #[inline(always)]
    fn lacks_tuple<const ADDRESS_BYTES: usize>(
        &self,
        source: [u8; ADDRESS_BYTES],
        destination: [u8; ADDRESS_BYTES],
        flow: &Flow,
    ) -> bool {
        let mut tuple = SocketTuple {
            source,
            destination,
            source_port: flow.source_port.to_be(),
            destination_port: flow.destination_port.to_be(),
        };
        let mut options = LookupOptions {
            namespace: CURRENT_NAMESPACE,
            error: 0,
            protocol: UDP,
            direction: 0,
            reserved: [0; 2],
        };
        // SAFETY: BPF calls a function by its number, and the daemon replaces this number with the kernel function of
        // this signature. The verifier checks the context, and both buffers against the sizes that follow them.
        let entry = unsafe {
            transmute::<usize, LookUp>(LOOKUP as usize)(
                self.context,
                (&raw mut tuple).cast(),
                size_of::<SocketTuple<ADDRESS_BYTES>>() as u32,
                &raw mut options,
                size_of::<LookupOptions>() as u32,
            )
        };
        if entry.is_null() {
            // Any other error says nothing about the flow.
            return options.error == NO_ENTRY;
        }
        // SAFETY: the number is replaced in the same way. The entry is the reference that the lookup has just acquired.
        unsafe { transmute::<usize, Release>(RELEASE as usize)(entry) };
        false
    }
}

impl<const LOOKUP: i32> Conntrack for KernelConntrack<LOOKUP> {
    #[inline(always)]
    fn is_available(&self) -> bool {
        // SAFETY: the daemon replaces this call with a constant.
        unsafe { transmute::<usize, IsLinked>(IS_LINKED as usize)() != 0 }
    }

    #[inline(always)]
    fn lacks(&self, flow: &Flow) -> bool {
        match flow.family {
            Family::V4 => self.lacks_tuple(
                first_four(&flow.source),
                first_four(&flow.destination),
                flow,
            ),
            Family::V6 => self.lacks_tuple(flow.source, flow.destination, flow),
        }
    }
}
