// Devices, contexts and errors.

#include <dlfcn.h>
#include <sys/mman.h>

#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <string>
#include <string_view>
#include <utility>

#include "gpu.h"

namespace gpu {
namespace {

thread_local int thread_device = 0;
thread_local bool thread_has_context = false;
thread_local cudaError_t last_error = cudaSuccess;

std::string variable(const std::string& name, const std::string& otherwise) {
  const char* value = getenv(name.c_str());
  return value ? value : otherwise;
}

bool is_device(int device) { return 0 <= device && device < DEVICES; }

// A context's handle is its device plus one.
CUcontext context_of(int device) { return reinterpret_cast<CUcontext>(uintptr_t(device) + 1); }

}  // namespace

void State::set_order(const std::string& name) {
  const std::string shared = "shared-";
  queues = name.rfind(shared, 0) == 0 ? std::stoul(name.substr(shared.size())) : 0;
  order = name == "late" || queues ? Order::LATE : name == "early" ? Order::EARLY : Order::SEEDED;
  random.seed(order == Order::SEEDED ? std::stoul(name) : 0);
}

State::State() {
  set_order(variable("SIMULATED_GPU_ORDER", "late"));
  capacity = std::stoul(variable("SIMULATED_GPU_MEMORY_MIB", std::to_string(DEFAULT_MEMORY_MIB))) << 20;
  for (std::string name : {"LINKS", "HIDDEN", "MIG", "FAULTS", "HOST", "VENDOR"}) settings[name] = variable("SIMULATED_GPU_" + name, "");
  for (int device = 0; device < DEVICES; device++) streams.push_back(new CUstream_st{device});
  void* addresses = mmap(nullptr, 2 * ARENA + GRANULE, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
  if (addresses == MAP_FAILED) {
    perror("simulated GPU: reserving addresses");
    abort();
  }
  arena = (uintptr_t(addresses) / GRANULE + 1) * GRANULE;
}

State& state() {
  static State* shared = new State;  // never destroyed: other threads use it while the process exits
  return *shared;
}

std::string setting(const std::string& name) { return state().settings.at(name); }

int current_device() { return thread_device; }

Lock enter() {
  Lock lock(state().mutex);
  state().contexts |= 1 << thread_device;
  thread_has_context = true;
  return lock;
}

cudaError_t fail(cudaError_t error) {
  if (error) last_error = error;
  return error;
}

}  // namespace gpu

using namespace gpu;

extern "C" {

int simulated_contexts() { return state().contexts; }

// Changes a setting of this process. Calls that hang look at it again.
void simulated_set(const char* name, const char* value) {
  Lock lock(state().mutex);
  state().settings.at(name) = value;
  state().has_progress.notify_all();
}

// Fills in a device's launches, the bytes of its copies, and the bytes that are pinned for it.
void simulated_totals(int device, size_t totals[3]) {
  Lock lock(state().mutex);
  totals[0] = state().launches[device];
  totals[1] = state().transferred[device];
  totals[2] = 0;
  for (const auto& [address, found] : state().allocations) {
    if (found.device == device && (found.kind == Kind::PINNED || found.kind == Kind::REGISTERED)) totals[2] += found.length;
  }
}

cudaError_t cudaGetLastError() { return std::exchange(last_error, cudaSuccess); }
cudaError_t cudaPeekAtLastError() { return last_error; }

cudaError_t cudaDriverGetVersion(int* version) {
  *version = CUDART_VERSION;
  return cudaSuccess;
}

cudaError_t cudaRuntimeGetVersion(int* version) { return cudaDriverGetVersion(version); }

cudaError_t cudaGetDeviceCount(int* count) {
  *count = DEVICES;
  return cudaSuccess;
}

cudaError_t cudaGetDevice(int* device) {
  *device = thread_device;
  return cudaSuccess;
}

// Creates the device's context, as it does since CUDA 12.
cudaError_t cudaSetDevice(int device) {
  if (!is_device(device)) return fail(cudaErrorInvalidDevice);
  thread_device = device;
  enter();
  return cudaSuccess;
}

// Describes a small A100.
cudaError_t cudaGetDeviceProperties(cudaDeviceProp* properties, int device) {
  if (!is_device(device)) return fail(cudaErrorInvalidDevice);
  *properties = {};
  strcpy(properties->name, "simulated GPU");
  properties->major = 8;
  properties->multiProcessorCount = 4;
  properties->warpSize = 32;
  properties->totalGlobalMem = state().capacity;
  properties->pciBusID = FIRST_BUS + device;
  properties->maxThreadsPerBlock = 1024;
  properties->maxThreadsPerMultiProcessor = 2048;
  properties->l2CacheSize = 40 << 20;
  properties->unifiedAddressing = 1;
  properties->sharedMemPerBlock = 48 << 10;
  properties->sharedMemPerBlockOptin = 160 << 10;
  properties->sharedMemPerMultiprocessor = 160 << 10;
  return cudaSuccess;
}

cudaError_t cudaDeviceGetAttribute(int* value, cudaDeviceAttr, int) {
  *value = 0;
  return cudaSuccess;
}

cudaError_t cudaDeviceCanAccessPeer(int* can, int, int) {
  *can = 0;
  return cudaSuccess;
}

// Compiled kernels cannot run.

cudaError_t cudaLaunchKernel(const void*, dim3, dim3, void**, size_t, cudaStream_t) { return fail(cudaErrorNoKernelImageForDevice); }
cudaError_t __cudaLaunchKernel(void*, dim3, dim3, void**, size_t, cudaStream_t) { return fail(cudaErrorNoKernelImageForDevice); }
cudaError_t __cudaGetKernel(void**, const void*) { return fail(cudaErrorNoKernelImageForDevice); }
unsigned __cudaPushCallConfiguration(dim3, dim3, size_t, void*) { return fail(cudaErrorNoKernelImageForDevice); }

// The driver. This library is named libcuda.so.1, so dlopen finds it.

CUresult cuInit(unsigned) { return CUDA_SUCCESS; }
CUresult cuDriverGetVersion(int* version) { return CUresult(cudaDriverGetVersion(version)); }
CUresult cuDeviceGetCount(int* count) { return CUresult(cudaGetDeviceCount(count)); }

CUresult cuDeviceGetAttribute(int* value, CUdevice_attribute attribute, CUdevice device) {
  if (!is_device(device)) return CUDA_ERROR_INVALID_DEVICE;
  Lock lock(state().mutex);
  if (int error = injected(lock, __func__)) return CUresult(error);
  *value = attribute == CU_DEVICE_ATTRIBUTE_VIRTUAL_MEMORY_MANAGEMENT_SUPPORTED ||
           attribute == CU_DEVICE_ATTRIBUTE_GPU_DIRECT_RDMA_WITH_CUDA_VMM_SUPPORTED ||
           attribute == CU_DEVICE_ATTRIBUTE_HANDLE_TYPE_POSIX_FILE_DESCRIPTOR_SUPPORTED ||
           (attribute == CU_DEVICE_ATTRIBUTE_HANDLE_TYPE_FABRIC_SUPPORTED && has_imex_channel());
  return CUDA_SUCCESS;
}

CUresult cuDevicePrimaryCtxGetState(CUdevice device, unsigned* flags, int* active) {
  *flags = 0;
  *active = state().contexts >> device & 1;
  return CUDA_SUCCESS;
}

CUresult cuDevicePrimaryCtxRetain(CUcontext* context, CUdevice device) {
  if (!is_device(device)) return CUDA_ERROR_INVALID_DEVICE;
  Lock lock(state().mutex);
  state().contexts |= 1 << device;
  *context = context_of(device);
  return CUDA_SUCCESS;
}

CUresult cuCtxGetCurrent(CUcontext* context) {
  *context = thread_has_context ? context_of(thread_device) : nullptr;
  return CUDA_SUCCESS;
}

CUresult cuCtxSetCurrent(CUcontext context) {
  thread_has_context = context != nullptr;
  if (context) thread_device = int(uintptr_t(context)) - 1;
  return CUDA_SUCCESS;
}

CUresult cuCtxGetDevice(CUdevice* device) {
  *device = thread_device;
  return thread_has_context ? CUDA_SUCCESS : CUDA_ERROR_INVALID_CONTEXT;
}

// Python's bindings look every function up here. They get only those that SGLang needs for virtual memory.
CUresult cuGetProcAddress(const char* name, void** function, int, cuuint64_t, CUdriverProcAddressQueryResult*) {
  std::string_view wanted(name);
  *function = wanted.substr(0, 5) == "cuMem" || wanted == "cuDeviceGetAttribute" ? dlsym(RTLD_DEFAULT, name) : nullptr;
  return *function ? CUDA_SUCCESS : CUDA_ERROR_NOT_SUPPORTED;
}

CUresult cuGetErrorString(CUresult error, const char** text) {
  static const std::map<CUresult, const char*> texts = {
      {CUDA_ERROR_INVALID_VALUE, "invalid argument"},        {CUDA_ERROR_OUT_OF_MEMORY, "out of memory"},
      {CUDA_ERROR_INVALID_DEVICE, "invalid device ordinal"}, {CUDA_ERROR_INVALID_CONTEXT, "invalid device context"},
      {CUDA_ERROR_NOT_SUPPORTED, "operation not supported"}, {CUDA_ERROR_NOT_PERMITTED, "operation not permitted"},
  };
  *text = texts.count(error) ? texts.at(error) : "unknown error";
  return CUDA_SUCCESS;
}

// vLLM's libraries link these.

CUresult cuPointerGetAttribute(void*, CUpointer_attribute, CUdeviceptr) { return CUDA_ERROR_NOT_SUPPORTED; }
CUresult cuTensorMapEncodeTiled(CUtensorMap*, CUtensorMapDataType, cuuint32_t, void*, const cuuint64_t*, const cuuint64_t*,
                                const cuuint32_t*, const cuuint32_t*, CUtensorMapInterleave, CUtensorMapSwizzle, CUtensorMapL2promotion,
                                CUtensorMapFloatOOBfill) {
  return CUDA_ERROR_NOT_SUPPORTED;
}

}  // extern "C"
