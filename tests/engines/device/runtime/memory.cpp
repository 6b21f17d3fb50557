// Device memory, pinned host memory, and copies.

#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <cstdlib>
#include <cstring>
#include <string>

#include "gpu.h"

namespace gpu {
namespace {

// CUDA waits for the device before it frees memory. Here that could deadlock: torch holds its allocator's lock, for which a thread with
// the GIL may wait. So the memory stays until the queued work is done.
cudaError_t free_later(const char* call, void* pointer, Kind kind) {
  Lock lock(state().mutex);
  if (cudaError_t error = check_unsafe(call)) return error;
  if (!pointer) return cudaSuccess;
  State& s = state();
  auto found = s.allocations.find(uintptr_t(pointer));
  if (found == s.allocations.end() || found->second.kind != kind) return fail(cudaErrorInvalidValue);
  auto is_same = [&](const Freed& earlier) { return earlier.address == found->first; };
  if (std::any_of(s.freed.begin(), s.freed.end(), is_same)) return fail(cudaErrorInvalidValue);
  if (kind == Kind::DEVICE) s.used[found->second.device] -= found->second.length;
  Freed freed{found->first};
  for (cudaStream_t stream : s.streams) {
    if (!stream->queue.empty()) freed.marks.push_back(end_of(stream));
  }
  s.freed.push_back(std::move(freed));
  release_freed();
  return cudaSuccess;
}

}  // namespace

const Allocations::value_type* allocation_at(uintptr_t address) {
  auto next = state().allocations.upper_bound(address);
  if (next == state().allocations.begin()) return nullptr;
  auto* allocation = &*std::prev(next);
  return contains(allocation, address, 1) ? allocation : nullptr;
}

bool contains(const Allocations::value_type* allocation, uintptr_t address, size_t length) {
  if (!allocation) return false;
  size_t offset = address - allocation->first;
  return offset <= allocation->second.length && length <= allocation->second.length - offset;
}

bool is_on_device(uintptr_t address) { return address - state().arena < ARENA; }

bool can_copy(uintptr_t address, size_t length) {
  auto* allocation = allocation_at(address);
  if (!allocation) return !is_on_device(address);
  return contains(allocation, address, length) && (allocation->second.kind != Kind::RESERVED || is_mapped(address, length));
}

char* bytes_at(uintptr_t address) { return reinterpret_cast<char*>(is_on_device(address) ? address + ARENA : address); }

uintptr_t take_addresses(size_t length) {
  State& s = state();
  if (length > ARENA || s.arena_used + GAP + length + GAP > ARENA) return 0;
  uintptr_t address = s.arena + s.arena_used + GAP;
  s.arena_used += GAP + (length + GRANULE - 1) / GRANULE * GRANULE;
  return address;
}

void discard(uintptr_t address, size_t length) {
  forget_exports(address, length);
  mmap(bytes_at(address), length, PROT_NONE, MAP_FIXED | MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
}

void release_freed() {
  State& s = state();
  while (!s.freed.empty() && !s.stopped && std::all_of(s.freed.front().marks.begin(), s.freed.front().marks.end(), is_reached)) {
    auto found = s.allocations.find(s.freed.front().address);
    s.freed.pop_front();
    if (found->second.kind == Kind::DEVICE) {
      discard(found->first, found->second.length);
    } else {
      free(bytes_at(found->first));
    }
    s.allocations.erase(found);
  }
}

}  // namespace gpu

using namespace gpu;

extern "C" {

cudaError_t cudaMemGetInfo(size_t* free, size_t* total) {
  Lock lock = enter();
  *total = state().capacity;
  *free = free_bytes(current_device());
  return cudaSuccess;
}

cudaError_t cudaMalloc(void** pointer, size_t length) {
  Lock lock = enter();
  if (cudaError_t error = check_unsafe(__func__)) return error;
  if (int error = injected(lock, __func__)) return fail(cudaError_t(error));
  uintptr_t address = length <= free_bytes(current_device()) ? take_addresses(length) : 0;
  if (!address || mprotect(bytes_at(address), length, PROT_READ | PROT_WRITE)) return fail(cudaErrorMemoryAllocation);
  state().used[current_device()] += length;
  state().allocations[address] = {length, Kind::DEVICE, current_device()};
  *pointer = reinterpret_cast<void*>(address);
  return cudaSuccess;
}

cudaError_t cudaFree(void* pointer) { return free_later(__func__, pointer, Kind::DEVICE); }

cudaError_t cudaHostAlloc(void** pointer, size_t length, unsigned) {
  Lock lock = enter();
  if (cudaError_t error = check_unsafe(__func__)) return error;
  if (posix_memalign(pointer, getpagesize(), length)) return fail(cudaErrorMemoryAllocation);
  state().allocations[uintptr_t(*pointer)] = {length, Kind::PINNED, current_device()};
  return cudaSuccess;
}

cudaError_t cudaFreeHost(void* pointer) { return free_later(__func__, pointer, Kind::PINNED); }

cudaError_t cudaHostRegister(void* pointer, size_t length, unsigned) {
  Lock lock = enter();
  if (cudaError_t error = check_unsafe(__func__)) return error;
  if (int error = injected(lock, __func__)) return fail(cudaError_t(error));
  uintptr_t address = uintptr_t(pointer);
  auto next = state().allocations.lower_bound(address);
  if (is_amd() && next != state().allocations.end() && next->first == address) return cudaSuccess;  // HIP does not check
  if (allocation_at(address) || (next != state().allocations.end() && next->first < address + length)) {
    return fail(cudaErrorHostMemoryAlreadyRegistered);
  }
  state().allocations[address] = {length, Kind::REGISTERED, current_device()};
  return cudaSuccess;
}

cudaError_t cudaHostUnregister(void* pointer) {
  Lock lock = enter();
  if (cudaError_t error = check_unsafe(__func__)) return error;
  if (int error = injected(lock, __func__)) return fail(cudaError_t(error));
  for (int device = 0; device < DEVICES; device++) wait_for_device(lock, device);
  auto found = state().allocations.find(uintptr_t(pointer));
  if (found == state().allocations.end() || found->second.kind != Kind::REGISTERED) return fail(cudaErrorHostMemoryNotRegistered);
  state().allocations.erase(found);
  return cudaSuccess;
}

cudaError_t cudaHostGetDevicePointer(void** mapped, void* pointer, unsigned) {
  Lock lock = enter();
  if (is_on_device(uintptr_t(pointer)) || !allocation_at(uintptr_t(pointer))) return fail(cudaErrorInvalidValue);
  *mapped = pointer;
  return cudaSuccess;
}

cudaError_t cudaPointerGetAttributes(cudaPointerAttributes* attributes, const void* pointer) {
  Lock lock(state().mutex);
  *attributes = {};
  if (auto* allocation = allocation_at(uintptr_t(pointer))) {
    bool on_device = is_on_device(allocation->first);
    attributes->type = on_device ? cudaMemoryTypeDevice : cudaMemoryTypeHost;
    attributes->device = allocation->second.device;
    attributes->devicePointer = const_cast<void*>(pointer);
    attributes->hostPointer = on_device ? nullptr : const_cast<void*>(pointer);
  }
  return cudaSuccess;
}

// Memory that is not pinned is read at the call, and written before the call returns.
cudaError_t cudaMemcpyAsync(void* to, const void* from, size_t length, cudaMemcpyKind, cudaStream_t handle) {
  Lock lock = enter();
  cudaStream_t stream = resolve(handle);
  if (!length) return cudaSuccess;
  if (!can_copy(uintptr_t(to), length) || !can_copy(uintptr_t(from), length)) return fail(cudaErrorInvalidValue);
  if (int error = imported_at(uintptr_t(from)) ? injected(lock, __func__) : 0) return fail(cudaError_t(error));
  for (uintptr_t end : {uintptr_t(to), uintptr_t(from)}) {
    if (imported_at(end) && allocation_at(end)->second.device != stream->device) return fail(cudaErrorInvalidValue);
  }
  state().launches[current_device()]++;
  state().transferred[current_device()] += length;
  bool waits = !allocation_at(uintptr_t(to));
  if (waits && stream->capture) return invalidate(stream->capture, __func__);
  char* target = bytes_at(uintptr_t(to));
  const char* source = bytes_at(uintptr_t(from));
  Work work;
  if (const Physical* far = imported_at(uintptr_t(from)); far && far->device != stream->device) {
    work.copy = [=] {
      std::string error = fault_of("link", stream->device);
      memmove(target, source, error.empty() ? length : length / 2);
      if (!error.empty()) state().broken = cudaError_t(std::stoi(error));
    };
  } else if (allocation_at(uintptr_t(from))) {
    work.copy = [=] { memmove(target, source, length); };
  } else {
    work.copy = [=, kept = std::string(source, length)] { memcpy(target, kept.data(), length); };
  }
  cudaError_t error = put(lock, stream, std::move(work));
  return waits ? wait(lock, end_of(stream)) : error;
}

cudaError_t cudaMemcpy(void* to, const void* from, size_t length, cudaMemcpyKind kind) {
  cudaError_t error = cudaMemcpyAsync(to, from, length, kind, nullptr);
  return error ? error : cudaStreamSynchronize(nullptr);
}

}  // extern "C"
