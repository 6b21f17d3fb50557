// Memory that processes share: by a descriptor, a fabric handle or an IPC handle. Each stands for the memfd that has the bytes.

#include <fcntl.h>
#include <glob.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <climits>
#include <cstdio>
#include <cstring>

#include "gpu.h"

namespace gpu {
namespace {

constexpr int IPC = 1 << 8;  // beside the handle types of virtual memory

// The 64 bytes of a handle. It is valid while the exporter has the memory.
struct Handle {
  char unused[48];  // in front, so that a handle that is cut short is invalid
  pid_t process;
  int fd;
  ino_t inode;
};
static_assert(sizeof(Handle) == sizeof(CUmemFabricHandle) && sizeof(Handle) == sizeof(cudaIpcMemHandle_t));

// What the name and the size of a file tell.
struct Shareable {
  int device = -1;
  int handle_types = 0;
  char host[NAME_MAX + 1] = "";
  struct stat file = {};
};

// The addresses and lengths of the open IPC handles. Never destroyed, like the shared state.
auto& opened = *new std::map<CUdeviceptr, size_t>;

std::string path_of(pid_t process, int fd) { return "/proc/" + std::to_string(process) + "/fd/" + std::to_string(fd); }

// Describes the file of a descriptor. The result has no handle types unless that is shareable memory.
Shareable describe(const std::string& path) {
  char name[PATH_MAX] = "";
  Shareable found;
  const char* format = "/memfd:shareable memory of GPU %d, types %d, host-%255[^,]";
  if (readlink(path.c_str(), name, sizeof(name) - 1) < 0) return {};
  if (sscanf(name, format, &found.device, &found.handle_types, found.host) < 2 || stat(path.c_str(), &found.file)) return {};
  return found;
}

void fill(void* handle, int fd) {
  Handle filled = {{}, getpid(), fd, inode_of(fd)};
  memcpy(handle, &filled, sizeof(filled));
}

// Imports the file at a path. inode: the one that it must be, or 0.
CUresult import(const char* call, CUmemGenericAllocationHandle* handle, const std::string& path, ino_t inode, int type) {
  Lock lock(state().mutex);
  if (int error = injected(lock, call)) return CUresult(error);
  if (cudaError_t error = check_unsafe(call)) return CUresult(error);
  if (type == CU_MEM_HANDLE_TYPE_FABRIC && !has_imex_channel()) return CUDA_ERROR_NOT_PERMITTED;
  Shareable found = describe(path);
  if (!(found.handle_types & type) || (inode && inode != found.file.st_ino)) return CUDA_ERROR_INVALID_VALUE;
  if (type != CU_MEM_HANDLE_TYPE_FABRIC && is_hidden(found.device)) return CUDA_ERROR_INVALID_DEVICE;
  size_t length = (found.file.st_size + GRANULE - 1) / GRANULE * GRANULE;
  bool other = fault_of(call, current_device()) == "other";
  int fd = other ? memfd_create("other bytes", MFD_CLOEXEC) : open(path.c_str(), O_RDWR | O_CLOEXEC);
  std::shared_ptr<Physical> physical(new Physical{fd, length, found.device, false, 0, true});
  if (fd < 0 || (other && ftruncate(fd, length))) return CUDA_ERROR_INVALID_VALUE;
  *handle = add_handle(physical);
  return CUDA_SUCCESS;
}

CUresult import(const char* call, CUmemGenericAllocationHandle* handle, const void* given, int type) {
  Handle from;
  memcpy(&from, given, sizeof(from));
  return import(call, handle, path_of(from.process, from.fd), from.inode, type);
}

}  // namespace

std::string shareable_name(int device, int handle_types) {
  std::string name = "shareable memory of GPU " + std::to_string(device) + ", types " + std::to_string(handle_types);
  return name + ", host-" + setting("HOST") + ",";
}

ino_t inode_of(int fd) {
  struct stat file = {};
  fstat(fd, &file);
  return file.st_ino;
}

// On a named host, shareable memory counts while any process has a descriptor of it. Each import keeps one.
size_t free_bytes(int device) {
  size_t used = state().used[device];
  glob_t descriptors = {};
  if (!setting("HOST").empty()) glob("/proc/[0-9]*/fd/*", GLOB_NOSORT, nullptr, &descriptors);
  std::set<ino_t> seen;
  for (size_t i = 0; i < descriptors.gl_pathc; i++) {
    Shareable found = describe(descriptors.gl_pathv[i]);
    if (found.device != device || found.host != setting("HOST") || state().counted.count(found.file.st_ino)) continue;
    if (seen.insert(found.file.st_ino).second) used += found.file.st_size;
  }
  globfree(&descriptors);
  return state().capacity - std::min(used, state().capacity);
}

}  // namespace gpu

using namespace gpu;

extern "C" {

CUresult cuMemExportToShareableHandle(void* into, CUmemGenericAllocationHandle handle, CUmemAllocationHandleType type,
                                      unsigned long long flags) {
  Lock lock(state().mutex);
  if (int error = injected(lock, __func__)) return CUresult(error);
  std::shared_ptr<Physical> physical = physical_of(handle);
  if (!physical || flags || !(physical->handle_types & type)) return CUDA_ERROR_INVALID_VALUE;
  if (type == CU_MEM_HANDLE_TYPE_FABRIC) {
    fill(into, physical->fd);
    return CUDA_SUCCESS;
  }
  return (*static_cast<int*>(into) = dup(physical->fd)) < 0 ? CUDA_ERROR_OUT_OF_MEMORY : CUDA_SUCCESS;
}

// A descriptor comes by value, and a fabric handle by pointer.
CUresult cuMemImportFromShareableHandle(CUmemGenericAllocationHandle* handle, void* given, CUmemAllocationHandleType type) {
  if (type == CU_MEM_HANDLE_TYPE_FABRIC) return import(__func__, handle, given, type);
  return import(__func__, handle, path_of(getpid(), int(uintptr_t(given))), 0, type);
}

cudaError_t cudaIpcGetMemHandle(cudaIpcMemHandle_t* handle, void* pointer) {
  Lock lock = enter();
  if (int error = injected(lock, __func__)) return fail(cudaError_t(error));
  auto found = state().allocations.find(uintptr_t(pointer));
  if (found == state().allocations.end() || found->second.kind != Kind::DEVICE) return fail(cudaErrorInvalidValue);
  int fd = exported(lock, found->first, found->second.length, shareable_name(found->second.device, IPC));
  if (fd < 0) return fail(cudaErrorNotSupported);
  state().counted.insert(inode_of(fd));
  close(fd);
  fill(handle, file_at(found->first));
  return cudaSuccess;
}

// The process that has made a handle cannot open it, with either vendor. The mapping is for writing too.
cudaError_t cudaIpcOpenMemHandle(void** pointer, cudaIpcMemHandle_t handle, unsigned flags) {
  Handle from;
  memcpy(&from, &handle, sizeof(from));
  if (flags != cudaIpcMemLazyEnablePeerAccess) return fail(cudaErrorInvalidValue);
  if (from.process == getpid()) return fail(cudaErrorDeviceUninitialized);
  CUmemGenericAllocationHandle memory;
  if (CUresult error = import(__func__, &memory, &handle, IPC)) return fail(cudaError_t(error));
  Lock lock = enter();
  size_t length = physical_of(memory)->length;
  lock.unlock();
  CUdeviceptr address = 0;
  CUmemAccessDesc access = {{CU_MEM_LOCATION_TYPE_DEVICE, current_device()}, CU_MEM_ACCESS_FLAGS_PROT_READWRITE};
  bool refused = cuMemAddressReserve(&address, length, 0, 0, 0) || cuMemMap(address, length, 0, memory, 0) ||
                 cuMemSetAccess(address, length, &access, 1);
  cuMemRelease(memory);
  if (refused) {
    cuMemUnmap(address, length);
    cuMemAddressFree(address, length);
    return fail(cudaErrorPeerAccessUnsupported);
  }
  lock.lock();
  opened[address] = length;
  *pointer = reinterpret_cast<void*>(address);
  return cudaSuccess;
}

cudaError_t cudaIpcCloseMemHandle(void* pointer) {
  Lock lock = enter();
  if (is_amd()) wait(lock, end_of(resolve(nullptr)));
  auto open = opened.extract(CUdeviceptr(pointer));
  lock.unlock();
  bool refused = !open || cuMemUnmap(open.key(), open.mapped()) || cuMemAddressFree(open.key(), open.mapped());
  return fail(refused ? cudaErrorInvalidValue : cudaSuccess);
}

}  // extern "C"
