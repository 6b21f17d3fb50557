// Streams and events.

#include <algorithm>

#include "gpu.h"

namespace gpu {

cudaStream_t resolve(cudaStream_t stream) {
  bool is_default = !stream || stream == cudaStreamLegacy || stream == cudaStreamPerThread;
  return is_default ? state().streams[current_device()] : stream;
}

namespace {

// Checks a call by which the host waits for a stream or an event, or polls it. `capture` is the one that this is part of, or null.
cudaError_t check_waiting(const char* call, cudaGraph_t capture, cudaError_t error) {
  return state().captures.count(capture) ? invalidate(capture, call, error) : check_unsafe(call);
}

// Returns the capture that an event counts as part of. HIP looks only at the event's stream, even if that was captured later.
cudaGraph_t capture_of(cudaEvent_t event) { return is_amd() && event->stream ? event->stream->capture : event->capture; }

int highest_priority() { return is_amd() ? HIGHEST_PRIORITY_OF_HIP : HIGHEST_PRIORITY; }

}  // namespace
}  // namespace gpu

using namespace gpu;

extern "C" {

// No capture mode allows this while a stream of the device is captured.
cudaError_t cudaDeviceSynchronize() {
  Lock lock = enter();
  for (cudaGraph_t capture : state().captures) {
    if (capture->origin->device == current_device()) return invalidate(capture, __func__);
  }
  return wait_for_device(lock, current_device());
}

cudaError_t cudaDeviceGetStreamPriorityRange(int* least, int* most) {
  Lock lock(state().mutex);
  *least = 0;
  *most = highest_priority();
  return cudaSuccess;
}

cudaError_t cudaStreamGetPriority(cudaStream_t handle, int* priority) {
  Lock lock(state().mutex);
  *priority = resolve(handle)->priority;
  return cudaSuccess;
}

// A blocking stream is refused, because its implicit waits for the default stream are not simulated.
cudaError_t cudaStreamCreateWithPriority(cudaStream_t* stream, unsigned flags, int priority) {
  Lock lock = enter();
  if (flags != cudaStreamNonBlocking) return fail(cudaErrorNotSupported);
  if (state().broken) return fail(state().broken);
  *stream = new CUstream_st{current_device(), std::clamp(priority, highest_priority(), 0)};
  for (cudaStream_t other : state().streams) {
    if (other->device == (*stream)->device && other->priority == (*stream)->priority) (*stream)->number++;
  }
  state().streams.push_back(*stream);
  return cudaSuccess;
}

cudaError_t cudaStreamCreateWithFlags(cudaStream_t* stream, unsigned flags) { return cudaStreamCreateWithPriority(stream, flags, 0); }
cudaError_t cudaStreamCreate(cudaStream_t* stream) { return cudaStreamCreateWithFlags(stream, cudaStreamDefault); }

// The stream stays, because marks refer to it.
cudaError_t cudaStreamDestroy(cudaStream_t) { return cudaSuccess; }

cudaError_t cudaStreamSynchronize(cudaStream_t handle) {
  Lock lock = enter();
  cudaStream_t stream = resolve(handle);
  if (cudaError_t error = check_waiting(__func__, stream->capture, cudaErrorStreamCaptureUnsupported)) return error;
  if (stream->capture) return fail(cudaErrorStreamCaptureUnsupported);  // HIP's, after a capture that has failed
  return wait(lock, end_of(stream));
}

cudaError_t cudaStreamQuery(cudaStream_t handle) {
  Lock lock = enter();
  cudaStream_t stream = resolve(handle);
  if (cudaError_t error = check_waiting(__func__, stream->capture, cudaErrorStreamCaptureUnsupported)) return error;
  return poll(end_of(stream));
}

// A stream that waits for a captured event joins the capture.
cudaError_t cudaStreamWaitEvent(cudaStream_t handle, cudaEvent_t event, unsigned) {
  Lock lock = enter();
  cudaStream_t stream = resolve(handle);
  if (state().captures.count(event->capture)) stream->capture = event->capture;
  return put(lock, stream, {event->mark});
}

cudaError_t cudaEventCreateWithFlags(cudaEvent_t* event, unsigned flags) {
  Lock lock = enter();
  // HIP compares all flags, where CUDA tests one bit.
  bool blocking = is_amd() ? flags == cudaEventBlockingSync : (flags & cudaEventBlockingSync) != 0;
  *event = new CUevent_st{current_device(), blocking};
  return cudaSuccess;
}

cudaError_t cudaEventDestroy(cudaEvent_t event) {
  delete event;
  return cudaSuccess;
}

cudaError_t cudaEventRecord(cudaEvent_t event, cudaStream_t handle) {
  Lock lock = enter();
  cudaStream_t stream = resolve(handle);
  if (stream->device != event->device) return fail(cudaErrorInvalidResourceHandle);
  if (state().queues && !stream->capture) put(lock, stream, {});  // the event takes a place in the shared queue
  event->capture = stream->capture;
  event->stream = stream;
  event->mark = stream->capture ? Mark{} : end_of(stream);
  return fail(state().broken);
}

cudaError_t cudaEventRecordWithFlags(cudaEvent_t event, cudaStream_t stream, unsigned) { return cudaEventRecord(event, stream); }

cudaError_t cudaEventSynchronize(cudaEvent_t event) {
  Lock lock(state().mutex);
  if (cudaError_t error = check_waiting(__func__, capture_of(event), cudaErrorCapturedEvent)) return error;
  if (!event->blocking && !is_reached(event->mark)) state().spins++;
  return wait(lock, event->mark);
}

cudaError_t cudaEventQuery(cudaEvent_t event) {
  Lock lock(state().mutex);
  if (cudaError_t error = check_waiting(__func__, capture_of(event), cudaErrorCapturedEvent)) return error;
  return poll(event->mark);
}

cudaError_t cudaEventElapsedTime(float* milliseconds, cudaEvent_t, cudaEvent_t) {
  *milliseconds = 1;
  return cudaSuccess;
}

size_t simulated_spins() {
  Lock lock(state().mutex);
  return state().spins;
}

}  // extern "C"
