// The driver's virtual memory: reserved addresses, physical memory, and mappings of one to the other.

#include <sys/mman.h>
#include <unistd.h>

#include <memory>

#include "gpu.h"

namespace gpu {
namespace {

struct Mapping {
  size_t length;
  std::shared_ptr<Physical> physical;
  bool accessible = false;
};
using Mappings = std::map<uintptr_t, Mapping>;  // by address

// Never destroyed, like the shared state.
auto& handles = *new std::map<CUmemGenericAllocationHandle, std::shared_ptr<Physical>>;
auto& mappings = *new Mappings;
CUmemGenericAllocationHandle last_handle = 0;

bool is_granular(uintptr_t address, size_t length) { return length && (address | length) % GRANULE == 0; }

bool is_valid(const CUmemLocation& location) {
  return location.type == CU_MEM_LOCATION_TYPE_DEVICE && 0 <= location.id && location.id < DEVICES;
}

// Returns the first mapping that ends after an address.
Mappings::iterator mapping_from(uintptr_t address) {
  auto next = mappings.upper_bound(address);
  if (next == mappings.begin()) return next;
  auto before = std::prev(next);
  return address < before->first + before->second.length ? before : next;
}

bool has_mapping(uintptr_t address, size_t length) {
  auto first = mapping_from(address);
  return first != mappings.end() && first->first < address + length;
}

// Returns the mappings that make up a range. The result is empty if the range has a hole or cuts a mapping.
std::vector<Mappings::iterator> whole_mappings(uintptr_t address, size_t length) {
  std::vector<Mappings::iterator> found;
  uintptr_t at = address;
  while (at < address + length && mappings.count(at)) {
    found.push_back(mappings.find(at));
    at += found.back()->second.length;
  }
  if (at != address + length) found.clear();
  return found;
}

}  // namespace

Physical::~Physical() {
  if (!imported) {
    state().counted.erase(inode_of(fd));
    state().used[device] -= length;
  }
  close(fd);
}

CUmemGenericAllocationHandle add_handle(std::shared_ptr<Physical> physical) {
  handles[++last_handle] = physical;
  return last_handle;
}

std::shared_ptr<Physical> physical_of(CUmemGenericAllocationHandle handle) { return handles.count(handle) ? handles[handle] : nullptr; }

const Physical* imported_at(uintptr_t address) {
  const Physical* physical = has_mapping(address, 1) ? mapping_from(address)->second.physical.get() : nullptr;
  return physical && physical->imported ? physical : nullptr;
}

bool is_mapped(uintptr_t address, size_t length) {
  for (uintptr_t at = address; at < address + length;) {
    auto mapping = mapping_from(at);
    if (mapping == mappings.end() || mapping->first > at || !mapping->second.accessible) return false;
    at = mapping->first + mapping->second.length;
  }
  return true;
}

bool is_for_rdma(uintptr_t address, size_t length) {
  for (auto mapping = mapping_from(address); mapping != mappings.end() && mapping->first < address + length; ++mapping) {
    if (!mapping->second.physical->for_rdma) return false;
  }
  return true;
}

}  // namespace gpu

using namespace gpu;

extern "C" {

CUresult cuMemGetAllocationGranularity(size_t* granularity, const CUmemAllocationProp* properties, CUmemAllocationGranularity_flags) {
  *granularity = GRANULE;
  return is_valid(properties->location) ? CUDA_SUCCESS : CUDA_ERROR_INVALID_VALUE;
}

CUresult cuMemAddressReserve(CUdeviceptr* address, size_t length, size_t alignment, CUdeviceptr, unsigned long long flags) {
  Lock lock(state().mutex);
  if (int error = injected(lock, __func__)) return CUresult(error);
  if (!is_granular(0, length) || flags) return CUDA_ERROR_INVALID_VALUE;
  if (alignment > GRANULE) return CUDA_ERROR_NOT_SUPPORTED;
  *address = take_addresses(length);
  if (!*address) return CUDA_ERROR_OUT_OF_MEMORY;
  state().allocations[*address] = {length, Kind::RESERVED, current_device()};
  return CUDA_SUCCESS;
}

CUresult cuMemAddressFree(CUdeviceptr address, size_t length) {
  Lock lock(state().mutex);
  auto found = state().allocations.find(address);
  if (found == state().allocations.end() || found->second.kind != Kind::RESERVED) return CUDA_ERROR_INVALID_VALUE;
  if (found->second.length != length || has_mapping(address, length)) return CUDA_ERROR_INVALID_VALUE;
  state().allocations.erase(found);
  return CUDA_SUCCESS;
}

CUresult cuMemCreate(CUmemGenericAllocationHandle* handle, size_t length, const CUmemAllocationProp* properties, unsigned long long flags) {
  Lock lock(state().mutex);
  if (int error = injected(lock, __func__)) return CUresult(error);
  if (!is_granular(0, length) || flags) return CUDA_ERROR_INVALID_VALUE;
  if (properties->type != CU_MEM_ALLOCATION_TYPE_PINNED || !is_valid(properties->location)) return CUDA_ERROR_INVALID_VALUE;
  int device = properties->location.id, types = properties->requestedHandleTypes;
  if (types & ~(CU_MEM_HANDLE_TYPE_POSIX_FILE_DESCRIPTOR | CU_MEM_HANDLE_TYPE_FABRIC)) return CUDA_ERROR_NOT_SUPPORTED;
  if (types & CU_MEM_HANDLE_TYPE_FABRIC && !has_imex_channel()) return has_nvlink() ? CUDA_ERROR_NOT_PERMITTED : CUDA_ERROR_NOT_SUPPORTED;
  if (length > free_bytes(device)) return CUDA_ERROR_OUT_OF_MEMORY;
  state().used[device] += length;
  bool for_rdma = properties->allocFlags.gpuDirectRDMACapable;
  int fd = memfd_create(types ? shareable_name(device, types).c_str() : "simulated GPU", MFD_CLOEXEC);
  std::shared_ptr<Physical> physical(new Physical{fd, length, device, for_rdma, types});
  if (ftruncate(physical->fd, length)) return CUDA_ERROR_OUT_OF_MEMORY;
  state().counted.insert(inode_of(fd));
  *handle = add_handle(physical);
  return CUDA_SUCCESS;
}

CUresult cuMemRelease(CUmemGenericAllocationHandle handle) {
  Lock lock(state().mutex);
  return handles.erase(handle) ? CUDA_SUCCESS : CUDA_ERROR_INVALID_VALUE;
}

// The mapping faults until cuMemSetAccess.
CUresult cuMemMap(CUdeviceptr address, size_t length, size_t offset, CUmemGenericAllocationHandle handle, unsigned long long flags) {
  Lock lock(state().mutex);
  if (int error = injected(lock, __func__)) return CUresult(error);
  auto* reserved = allocation_at(address);
  if (!is_granular(address, length) || offset || flags || !handles.count(handle)) return CUDA_ERROR_INVALID_VALUE;
  if (!contains(reserved, address, length) || reserved->second.kind != Kind::RESERVED) return CUDA_ERROR_INVALID_VALUE;
  std::shared_ptr<Physical> physical = handles[handle];
  if (length > physical->length || has_mapping(address, length)) return CUDA_ERROR_INVALID_VALUE;
  if (mmap(bytes_at(address), length, PROT_NONE, MAP_FIXED | MAP_SHARED, physical->fd, 0) == MAP_FAILED) return CUDA_ERROR_OUT_OF_MEMORY;
  state().allocations[reserved->first].device = physical->device;
  mappings[address] = {length, physical};
  return CUDA_SUCCESS;
}

// Only one device can be given access: the one that has the memory, or for an import one that has NVLink to it.
CUresult cuMemSetAccess(CUdeviceptr address, size_t length, const CUmemAccessDesc* access, size_t count) {
  Lock lock(state().mutex);
  if (int error = injected(lock, __func__)) return CUresult(error);
  auto found = whole_mappings(address, length);
  if (found.empty() || !count || !is_valid(access->location)) return CUDA_ERROR_INVALID_VALUE;
  bool writes = access->flags == CU_MEM_ACCESS_FLAGS_PROT_READWRITE;
  if (count > 1 || (!writes && access->flags != CU_MEM_ACCESS_FLAGS_PROT_READ)) return CUDA_ERROR_NOT_SUPPORTED;
  for (auto mapping : found) {
    const Physical& physical = *mapping->second.physical;
    if (physical.device != access->location.id && !(physical.imported && has_nvlink())) return CUDA_ERROR_INVALID_DEVICE;
  }
  if (mprotect(bytes_at(address), length, writes ? PROT_READ | PROT_WRITE : PROT_READ)) return CUDA_ERROR_OUT_OF_MEMORY;
  state().allocations[allocation_at(address)->first].device = access->location.id;
  for (auto mapping : found) mapping->second.accessible = true;
  return CUDA_SUCCESS;
}

// Does not wait for the device, so queued work that uses the range faults.
CUresult cuMemUnmap(CUdeviceptr address, size_t length) {
  Lock lock(state().mutex);
  if (int error = injected(lock, __func__)) return CUresult(error);
  auto found = whole_mappings(address, length);
  if (found.empty()) return CUDA_ERROR_INVALID_VALUE;
  discard(address, length);
  for (auto mapping : found) mappings.erase(mapping);
  return CUDA_SUCCESS;
}

}  // extern "C"
