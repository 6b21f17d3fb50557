// Decides when queued work runs. It runs on one thread of Python's, which calls simulated_next.

#include <dlfcn.h>

#include <algorithm>
#include <csignal>
#include <utility>

#include "gpu.h"

namespace gpu {
namespace {

// Calls a function that blocks. Kernels are Python, so the thread must not keep the GIL meanwhile.
void without_gil(Lock& lock, const std::function<void()>& block) {
  static auto has_gil = reinterpret_cast<int (*)()>(dlsym(RTLD_DEFAULT, "PyGILState_Check"));
  static auto release = reinterpret_cast<void* (*)()>(dlsym(RTLD_DEFAULT, "PyEval_SaveThread"));
  static auto acquire = reinterpret_cast<void (*)(void*)>(dlsym(RTLD_DEFAULT, "PyEval_RestoreThread"));
  void* thread = has_gil && has_gil() ? release() : nullptr;
  block();
  if (thread) {
    lock.unlock();  // the thread that has the GIL may wait for the mutex
    acquire(thread);
    lock.lock();
  }
}

Clock::time_point due_time(const Work& work) {
  State& s = state();
  if (s.order == Order::LATE) return work.collective ? Clock::now() + LAG : NEVER;
  bool delayed = s.order == Order::SEEDED && s.random() % DELAYED_ONE_IN == 0;
  return Clock::now() + std::chrono::microseconds(delayed ? s.random() % MAX_DELAY_US : 0);
}

// Makes the work up to a mark run at a time. Work that is promised already keeps its earlier time, and takes this work along.
void promise(Mark mark, Clock::time_point due) {
  mark.stream->promised = std::max(mark.stream->promised, mark.count);
  mark.stream->promised_due = std::min(mark.stream->promised_due, due);
  state().has_work.notify_one();
}

// Returns a stream whose first work may run now, or null. Lowers `wake` to the time at which that may change.
cudaStream_t choose(Clock::time_point& wake) {
  std::vector<cudaStream_t> ready;
  auto now = Clock::now();
  for (cudaStream_t stream : state().streams) {
    if (stream->promised_due <= now) {
      stream->wanted = std::max(stream->wanted, stream->promised);
      stream->promised_due = NEVER;
    }
    wake = std::min(wake, stream->promised_due);
    if (stream->queue.empty() || stream->running) continue;
    const Work& work = stream->queue.front();
    Mark awaited = is_reached(work.behind) ? work.after : work.behind;
    if (stream->wanted <= stream->done && work.due > now) {
      wake = std::min(wake, work.due);
    } else if (is_reached(awaited)) {
      ready.push_back(stream);
    } else if (awaited.stream->wanted < awaited.count) {
      awaited.stream->wanted = awaited.count;
      wake = now;
    }
  }
  return ready.empty() ? nullptr : ready[state().random() % ready.size()];
}

void finish(cudaStream_t stream) {
  stream->queue.pop_front();
  stream->running = false;
  stream->done++;
  release_freed();
  if (stream->done <= stream->wanted) state().has_progress.notify_all();
}

}  // namespace

Mark end_of(cudaStream_t stream) { return {stream, stream->done + stream->queue.size()}; }

bool is_reached(Mark mark) { return !mark.stream || mark.stream->done >= mark.count || state().stopped; }

cudaError_t put(Lock& lock, cudaStream_t stream, Work work) {
  if (stream->capture) {
    stream->capture->work.push_back(std::move(work));
    return fail(stream->capture->invalidated ? cudaErrorStreamCaptureInvalidated : cudaSuccess);
  }
  Clock::time_point due = work.due = due_time(work);
  stream->queue.push_back(std::move(work));
  if (size_t queues = state().queues) {
    Mark& last = state().queue_ends[{stream->device, stream->priority, stream->number % queues}];
    stream->queue.back().behind = std::exchange(last, end_of(stream));
  }
  if (state().order != Order::LATE) {
    state().has_work.notify_one();
  } else if (due != NEVER) {
    promise(end_of(stream), due);
  }
  return stream->queue.size() > DEPTH ? wait(lock, {stream, stream->done + DEPTH / 2}) : fail(state().broken);
}

cudaError_t wait(Lock& lock, Mark mark) {
  if (!is_reached(mark) || (mark.stream && state().freezing)) {
    mark.stream->wanted = std::max(mark.stream->wanted, mark.count);
    state().has_work.notify_one();
    without_gil(lock, [&] { state().has_progress.wait(lock, [&] { return is_reached(mark) && !state().freezing; }); });
  }
  return fail(state().broken);
}

cudaError_t wait_for_device(Lock& lock, int device) {
  std::vector<Mark> marks;
  for (cudaStream_t stream : state().streams) {
    if (stream->device == device) marks.push_back(end_of(stream));
  }
  for (Mark mark : marks) wait(lock, mark);
  return fail(state().broken);
}

cudaError_t poll(Mark mark) {
  if (mark.stream && state().freezing) return cudaErrorNotReady;
  if (is_reached(mark) || state().broken) return fail(state().broken);
  if (mark.stream->promised_due == NEVER) promise(mark, Clock::now() + LAG);
  return cudaErrorNotReady;
}

}  // namespace gpu

using namespace gpu;

extern "C" {

// Replaces the order of SIMULATED_GPU_ORDER. No work may be queued.
void simulated_set_order(const char* name) {
  Lock lock(state().mutex);
  state().set_order(name);
}

// Queues a kernel. Returns an error, or -1 if a graph has captured the kernel and may run it many times.
int simulated_launch(cudaStream_t stream, int device, int64_t kernel, bool collective) {
  Lock lock(state().mutex);
  state().contexts |= 1 << device;
  state().launches[device]++;
  if (!stream) stream = state().streams[device];
  cudaError_t error = put(lock, stream, {{}, nullptr, kernel, collective});
  return stream->capture && !error ? -1 : error;
}

// Does copies and waits until a kernel is next. Returns that kernel and its stream, or 0 after simulated_stop.
int64_t simulated_next(cudaStream_t* chosen) {
  State& s = state();
  Lock lock(s.mutex);
  while (!s.stopped) {
    Clock::time_point wake = NEVER;
    cudaStream_t stream = choose(wake);
    if (!stream) {
      without_gil(lock, [&] { wake == NEVER ? s.has_work.wait(lock) : void(s.has_work.wait_until(lock, wake)); });
      continue;
    }
    stream->running = true;
    const Work& work = stream->queue.front();
    if (work.kernel && !s.broken) {
      *chosen = stream;
      return work.kernel;
    }
    if (work.copy && !s.broken) work.copy();
    finish(stream);
  }
  return 0;
}

// Ends the kernel that simulated_next has returned for a stream.
void simulated_finish(cudaStream_t stream) {
  Lock lock(state().mutex);
  finish(stream);
  state().has_work.notify_one();
}

// Stops the process until SIGCONT. A GPU goes on with the queued work of a stopped process. Here that work needs a thread of
// the process, so it runs first.
void simulated_freeze() {
  State& s = state();
  Lock lock(s.mutex);
  std::vector<Mark> marks;
  for (cudaStream_t stream : s.streams) {
    marks.push_back(end_of(stream));
    stream->wanted = marks.back().count;
  }
  s.freezing = true;
  s.has_work.notify_one();
  without_gil(lock, [&] {
    s.has_progress.wait(lock, [&] { return std::all_of(marks.begin(), marks.end(), is_reached); });
    raise(SIGSTOP);
    s.freezing = false;
    s.has_progress.notify_all();
  });
}

// Makes every later call fail, as a failed kernel does. The first error stays.
void simulated_break(cudaError_t error) {
  cudaError_t none = cudaSuccess;
  state().broken.compare_exchange_strong(none, error);
}

// Ends all waits, so that the process can exit.
void simulated_stop() {
  Lock lock(state().mutex);
  state().stopped = true;
  state().has_work.notify_all();
  state().has_progress.notify_all();
}

}  // extern "C"
