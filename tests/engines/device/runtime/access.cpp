// Checks the memory that kernels touch. An illegal access breaks the device, as on a GPU.

#include <signal.h>
#include <sys/mman.h>
#include <unistd.h>

#include <cstdio>

#include "gpu.h"

namespace gpu {
namespace {

struct sigaction earlier_handler;

void refuse(uintptr_t address, const char* reason) {
  cudaError_t none = cudaSuccess;
  if (state().broken.compare_exchange_strong(none, cudaErrorIllegalAddress)) {
    dprintf(STDERR_FILENO, "simulated GPU: illegal access at %#lx: %s\n", address, reason);
  }
}

// Returns why a kernel must not use a range that begins in `allocation`, or null if it may.
const char* objection(const Allocations::value_type* allocation, uintptr_t address, size_t length) {
  if (!allocation) return is_on_device(address) ? "the address is in no allocation" : "the host memory is not pinned";
  return contains(allocation, address, length) ? nullptr : "the kernel leaves its allocation";
}

// Breaks the device if an address is behind a link that has a fault.
bool breaks_link(uintptr_t address, int device) {
  const Physical* far = imported_at(address);
  std::string error = far && far->device != device ? fault_of("link", device) : "";
  if (!error.empty()) state().broken = cudaError_t(std::stoi(error));
  return !error.empty();
}

// Handles an access to device memory that has no bytes, such as an unmapped part of a reservation. The kernel goes on with a page of
// zeros, and the host learns of the error at its next call. Any other fault happens again, under the earlier handler.
void on_fault(int, siginfo_t* fault, void*) {
  uintptr_t bytes = uintptr_t(fault->si_addr);
  if (!is_on_device(bytes - ARENA)) {
    sigaction(SIGSEGV, &earlier_handler, nullptr);
    if (fault->si_code <= 0) raise(SIGSEGV);  // it was sent, so it does not repeat
    return;
  }
  refuse(bytes - ARENA, "the address is not mapped, or only for reading");
  void* page = reinterpret_cast<void*>(bytes - bytes % getpagesize());
  mmap(page, getpagesize(), PROT_READ | PROT_WRITE, MAP_FIXED | MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
}

}  // namespace
}  // namespace gpu

using namespace gpu;

extern "C" {

// Installs the handler for faults in device memory. Call it after Python has installed its own.
void simulated_catch_faults() {
  struct sigaction handler = {};
  handler.sa_sigaction = on_fault;
  handler.sa_flags = SA_SIGINFO | SA_ONSTACK;
  sigaction(SIGSEGV, &handler, &earlier_handler);
}

// Returns where the bytes of a tensor are, or null if a kernel must not use it.
char* simulated_locate(uintptr_t address, size_t length) {
  Lock lock(state().mutex);
  const char* reason = objection(allocation_at(address), address, length);
  if (reason) refuse(address, reason);
  return reason ? nullptr : bytes_at(address);
}

// Replaces the addresses of elements by those of their bytes, where the mask is set. Reports whether a kernel on the device may use them.
bool simulated_locate_each(uintptr_t* addresses, const bool* mask, size_t count, size_t length, int device) {
  Lock lock(state().mutex);
  const Allocations::value_type* allocation = nullptr;
  size_t shift = 0;
  for (size_t i = 0; i < count; i++) {
    if (mask && !mask[i]) continue;
    if (!contains(allocation, addresses[i], length)) {
      allocation = allocation_at(addresses[i]);
      shift = is_on_device(addresses[i]) ? ARENA : 0;
      const char* reason = objection(allocation, addresses[i], length);
      if (!reason && shift && allocation->second.device != device) reason = "the memory is on another device";
      if (reason) {
        refuse(addresses[i], reason);
        return false;
      }
      if (breaks_link(addresses[i], device)) return false;
    }
    addresses[i] += shift;
  }
  return true;
}

}  // extern "C"
