// Graphs, and the rules of their capture. Graphs are never freed.

#include <cstdio>
#include <utility>

#include "gpu.h"

namespace gpu {
namespace {

// What HIP returns for the graph after most failures: a variable that it has not set.
const auto UNSET = reinterpret_cast<cudaGraph_t>(0xbad);

thread_local cudaStreamCaptureMode thread_mode = cudaStreamCaptureModeGlobal;

// Reports whether a capture prohibits a thread from potentially unsafe calls: see cudaThreadExchangeStreamCaptureMode in CUDA's header.
bool prohibits(cudaStreamCaptureMode capture, cudaStreamCaptureMode thread, bool same_thread) {
  if (thread == cudaStreamCaptureModeRelaxed) return false;
  if (same_thread) return capture != cudaStreamCaptureModeRelaxed;
  return capture == cudaStreamCaptureModeGlobal && thread == cudaStreamCaptureModeGlobal;
}

}  // namespace

cudaError_t invalidate(cudaGraph_t capture, const char* call, cudaError_t error) {
  const char* thread = capture->thread == std::this_thread::get_id() ? "the capturing" : "another";
  fprintf(stderr, "simulated GPU: %s on %s thread breaks the capture of a graph\n", call, thread);
  capture->invalidated = true;
  return fail(error);
}

cudaError_t check_unsafe(const char* call) {
  cudaError_t error = cudaSuccess;
  for (cudaGraph_t capture : state().captures) {
    if (prohibits(capture->mode, thread_mode, capture->thread == std::this_thread::get_id())) error = invalidate(capture, call);
  }
  return error;
}

}  // namespace gpu

using namespace gpu;

extern "C" {

cudaError_t cudaThreadExchangeStreamCaptureMode(cudaStreamCaptureMode* mode) {
  Lock lock = enter();
  if (unsigned(*mode) > cudaStreamCaptureModeRelaxed) return fail(cudaErrorInvalidValue);
  std::swap(*mode, thread_mode);
  return cudaSuccess;
}

cudaError_t cudaStreamBeginCapture(cudaStream_t handle, cudaStreamCaptureMode mode) {
  Lock lock = enter();
  cudaStream_t stream = resolve(handle);
  if (stream != handle) return fail(cudaErrorStreamCaptureUnsupported);
  if (stream->capture) return fail(cudaErrorIllegalState);
  stream->capture = new CUgraph_st{mode, std::this_thread::get_id(), stream};
  state().captures.insert(stream->capture);
  return cudaSuccess;
}

cudaError_t cudaStreamEndCapture(cudaStream_t handle, cudaGraph_t* graph) {
  Lock lock = enter();
  cudaGraph_t capture = resolve(handle)->capture;
  *graph = is_amd() ? UNSET : nullptr;
  if (!capture) return fail(cudaErrorIllegalState);
  bool same_thread = capture->thread == std::this_thread::get_id();
  if (!same_thread && capture->mode != cudaStreamCaptureModeRelaxed) return fail(cudaErrorStreamCaptureWrongThread);
  state().captures.erase(capture);
  if (int error = injected(lock, __func__)) return fail(cudaError_t(error));
  if (capture->invalidated) *graph = nullptr;
  if (capture->invalidated && is_amd()) return fail(cudaErrorStreamCaptureInvalidated);  // its streams never leave the capture
  for (cudaStream_t stream : state().streams) {
    if (stream->capture == capture) stream->capture = nullptr;
  }
  if (capture->invalidated) return fail(cudaErrorStreamCaptureInvalidated);
  *graph = capture;
  return cudaSuccess;
}

cudaError_t cudaStreamGetCaptureInfo(cudaStream_t handle, cudaStreamCaptureStatus* status, unsigned long long* id, cudaGraph_t* graph,
                                     const cudaGraphNode_t**, const cudaGraphEdgeData**, size_t*) {
  Lock lock(state().mutex);
  cudaGraph_t capture = resolve(handle)->capture;
  if (id) *id = uintptr_t(capture);
  if (graph) *graph = capture;
  *status = cudaStreamCaptureStatusNone;
  if (capture) *status = capture->invalidated ? cudaStreamCaptureStatusInvalidated : cudaStreamCaptureStatusActive;
  return cudaSuccess;
}

cudaError_t cudaStreamIsCapturing(cudaStream_t stream, cudaStreamCaptureStatus* status) { return cudaStreamGetCaptureInfo(stream, status); }

cudaError_t cudaGraphGetNodes(cudaGraph_t graph, cudaGraphNode_t*, size_t* count) {
  *count = graph->work.size();
  return cudaSuccess;
}

cudaError_t cudaGraphInstantiateWithFlags(cudaGraphExec_t* instance, cudaGraph_t graph, unsigned long long) {
  *instance = reinterpret_cast<cudaGraphExec_t>(graph);
  return cudaSuccess;
}

cudaError_t cudaGraphDestroy(cudaGraph_t) {
  Lock lock(state().mutex);
  return fail(cudaError_t(injected(lock, __func__)));
}

cudaError_t cudaGraphExecDestroy(cudaGraphExec_t) { return cudaSuccess; }

cudaError_t cudaGraphLaunch(cudaGraphExec_t instance, cudaStream_t stream) {
  Lock lock = enter();
  state().launches[current_device()]++;
  for (const Work& work : reinterpret_cast<cudaGraph_t>(instance)->work) put(lock, resolve(stream), work);
  return fail(state().broken);
}

}  // extern "C"
