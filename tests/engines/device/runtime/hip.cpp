// HIP's names for the calls that KVFerry makes by itself. Each call follows HIP's source if the setting VENDOR is amd.

#include <dlfcn.h>

#include "gpu.h"

namespace gpu {

bool is_amd() { return setting("VENDOR") == "amd"; }

}  // namespace gpu

// All files are compiled as one unit, so an alias finds its target.
#define AS_IN_CUDA(name) decltype(cuda##name) hip##name __attribute__((alias("cuda" #name)))

extern "C" {

AS_IN_CUDA(EventCreateWithFlags);
AS_IN_CUDA(EventDestroy);
AS_IN_CUDA(EventRecord);
AS_IN_CUDA(EventSynchronize);
AS_IN_CUDA(Free);
AS_IN_CUDA(GetLastError);
AS_IN_CUDA(GraphDestroy);
AS_IN_CUDA(GraphExecDestroy);
AS_IN_CUDA(GraphInstantiateWithFlags);
AS_IN_CUDA(GraphLaunch);
AS_IN_CUDA(HostRegister);
AS_IN_CUDA(HostUnregister);
AS_IN_CUDA(IpcCloseMemHandle);
AS_IN_CUDA(IpcGetMemHandle);
AS_IN_CUDA(IpcOpenMemHandle);
AS_IN_CUDA(Malloc);
AS_IN_CUDA(MemGetInfo);
AS_IN_CUDA(MemcpyAsync);
AS_IN_CUDA(SetDevice);
AS_IN_CUDA(StreamBeginCapture);
AS_IN_CUDA(StreamCreateWithPriority);
AS_IN_CUDA(StreamEndCapture);
AS_IN_CUDA(StreamSynchronize);
AS_IN_CUDA(ThreadExchangeStreamCaptureMode);

// The texts are those of the real CUDA runtime, which torch has loaded.
const char* hipGetErrorString(cudaError_t error) {
  void* runtime = dlopen("libcudart.so.13", RTLD_LAZY | RTLD_NOLOAD);
  return reinterpret_cast<decltype(&cudaGetErrorString)>(dlsym(runtime, "cudaGetErrorString"))(error);
}

}  // extern "C"
