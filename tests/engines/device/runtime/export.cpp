// The export of device memory. A sealed memfd poses as the dma-buf, and holds the bytes from then on.

#include <fcntl.h>
#include <hsa/hsa_ext_amd.h>
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>

#include "gpu.h"

namespace gpu {
namespace {

struct Export {
  size_t length;
  int fd;
};

// By address. Never destroyed, like the shared state.
auto& exports = *new std::map<uintptr_t, Export>;

// Waits until no work runs, without making queued work run.
void wait_for_pause(Lock& lock) {
  auto runs = [](cudaStream_t stream) { return stream->running; };
  while (std::any_of(state().streams.begin(), state().streams.end(), runs)) state().has_progress.wait_for(lock, PAUSE_LOOK);
}

// Moves the bytes of a range into a new memfd. Returns it, or -1. Pages that were never written still take no memory.
int move_to_file(uintptr_t address, size_t length, const std::string& name) {
  size_t page = getpagesize();
  std::vector<unsigned char> resident(length / page);
  int fd = memfd_create(name.c_str(), MFD_CLOEXEC | MFD_ALLOW_SEALING);
  bool good = !ftruncate(fd, length) && !fcntl(fd, F_ADD_SEALS, F_SEAL_SHRINK) && !mincore(bytes_at(address), length, resident.data());
  for (size_t at = 0; good && at < length; at += page) {
    if (resident[at / page] & 1) good = pwrite(fd, bytes_at(address + at), page, at) == ssize_t(page);
  }
  if (good && mmap(bytes_at(address), length, PROT_READ | PROT_WRITE, MAP_FIXED | MAP_SHARED, fd, 0) != MAP_FAILED) return fd;
  close(fd);
  return -1;
}

}  // namespace

int exported(Lock& lock, uintptr_t address, size_t length, const std::string& name) {
  wait_for_pause(lock);
  auto next = exports.lower_bound(address + length);
  if (next != exports.begin()) {
    auto& [begin, last] = *std::prev(next);
    if (begin + last.length > address) return begin == address && last.length == length ? dup(last.fd) : -1;
  }
  int fd = move_to_file(address, length, name);
  if (fd >= 0) exports[address] = {length, fd};
  return dup(fd);
}

int file_at(uintptr_t address) { return exports.at(address).fd; }

void forget_exports(uintptr_t address, size_t length) {
  auto each = exports.lower_bound(address);
  for (; each != exports.end() && each->first < address + length; each = exports.erase(each)) close(each->second.fd);
}

}  // namespace gpu

using namespace gpu;

extern "C" {

CUresult cuMemGetHandleForAddressRange(void* handle, CUdeviceptr address, size_t length, CUmemRangeHandleType type,
                                       unsigned long long flags) {
  Lock lock(state().mutex);
  if (int error = injected(lock, __func__)) return CUresult(error);
  if (type != CU_MEM_RANGE_HANDLE_TYPE_DMA_BUF_FD || flags || (address | length) % getpagesize()) return CUDA_ERROR_INVALID_VALUE;
  if (!is_on_device(address) || !can_copy(address, length)) return CUDA_ERROR_INVALID_VALUE;
  // cuda.h does not say that an export needs the mark. Some hosts cannot register unmarked memory, so this takes the strict view.
  if (!is_for_rdma(address, length)) return CUDA_ERROR_INVALID_VALUE;
  if (allocation_at(address)->second.device != current_device()) return CUDA_ERROR_INVALID_CONTEXT;
  return (*static_cast<int*>(handle) = exported(lock, address, length)) < 0 ? CUDA_ERROR_NOT_SUPPORTED : CUDA_SUCCESS;
}

// AMD's dma-buf covers the whole allocation.
hsa_status_t hsa_amd_portable_export_dmabuf(const void* pointer, size_t length, int* fd, uint64_t* offset) {
  Lock lock(state().mutex);
  if (int error = injected(lock, __func__)) return hsa_status_t(error);
  auto* allocation = allocation_at(uintptr_t(pointer));
  if (!contains(allocation, uintptr_t(pointer), length) || allocation->second.kind != Kind::DEVICE) {
    return HSA_STATUS_ERROR_INVALID_ALLOCATION;
  }
  *offset = uintptr_t(pointer) - allocation->first;
  return (*fd = exported(lock, allocation->first, allocation->second.length)) < 0 ? HSA_STATUS_ERROR_OUT_OF_RESOURCES : HSA_STATUS_SUCCESS;
}

hsa_status_t hsa_status_string(hsa_status_t status, const char** text) {
  *text = status == HSA_STATUS_ERROR_INVALID_ALLOCATION ? "invalid allocation" : "out of resources";
  return HSA_STATUS_SUCCESS;
}

}  // extern "C"
