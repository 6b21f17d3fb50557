// A CUDA runtime and driver without a GPU. Preloaded, it answers the calls that an unmodified CUDA build of torch makes.
//
// This file has the state that the others share. One mutex guards all of it. Functions named simulated_* are for Python.
#pragma once

#include <cuda.h>
#include <cuda_runtime_api.h>
#include <sys/types.h>

#include <atomic>
#include <condition_variable>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <random>
#include <set>
#include <string>
#include <thread>
#include <tuple>
#include <vector>

#include "bounds.h"

namespace gpu {

using Clock = std::chrono::steady_clock;
using Lock = std::unique_lock<std::mutex>;
constexpr auto NEVER = Clock::time_point::max();

// A position in a stream. It is reached when the stream has done `count` pieces of work.
struct Mark {
  cudaStream_t stream = nullptr;
  uint64_t count = 0;
};

// A piece of work in a stream: a wait, a copy or a kernel.
struct Work {
  Mark after;
  std::function<void()> copy;
  int64_t kernel = 0;       // Python's number for it
  bool collective = false;  // the kernel waits for other processes, so other streams go on meanwhile
  Clock::time_point due = NEVER;
  Mark behind;  // the work before it in a hardware queue that streams share
};

}  // namespace gpu

// A graph, and the capture that builds it.
struct CUgraph_st {
  cudaStreamCaptureMode mode;
  std::thread::id thread;
  cudaStream_t origin;
  bool invalidated = false;
  std::vector<gpu::Work> work;  // of all its streams, in the order of the calls
};

struct CUstream_st {
  int device = 0;
  int priority = 0;
  size_t number = 0;  // among the streams of its device and priority
  cudaGraph_t capture = nullptr;
  std::deque<gpu::Work> queue;
  bool running = false;  // the first work in the queue has begun
  uint64_t done = 0;
  uint64_t wanted = 0;    // work up to this count runs without delay
  uint64_t promised = 0;  // becomes wanted at promised_due
  gpu::Clock::time_point promised_due = gpu::NEVER;
};

struct CUevent_st {
  int device = 0;
  bool blocking = false;  // a thread that waits for it sleeps
  gpu::Mark mark;
  cudaGraph_t capture = nullptr;  // in which it was last recorded
  cudaStream_t stream = nullptr;  // on which it was last recorded
};

namespace gpu {

enum class Order { LATE, EARLY, SEEDED };

enum class Kind {
  DEVICE,      // from cudaMalloc
  RESERVED,    // addresses for the mappings of virtual memory
  PINNED,      // from cudaHostAlloc
  REGISTERED,  // pinned with cudaHostRegister
};

struct Allocation {
  size_t length;
  Kind kind;
  int device;
};
using Allocations = std::map<uintptr_t, Allocation>;  // by address

// An allocation that was freed, and that the work before `marks` may still use.
struct Freed {
  uintptr_t address;
  std::vector<Mark> marks;
};

// Physical memory. It lives until its handle is released and its last mapping is gone, and in other processes until theirs are.
struct Physical {
  int fd;
  size_t length;
  int device;
  bool for_rdma = false;  // marked with gpuDirectRDMACapable
  int handle_types = 0;
  bool imported = false;

  ~Physical();
};

struct State {
  State();
  void set_order(const std::string& name);

  std::mutex mutex;
  std::condition_variable has_work;
  std::condition_variable has_progress;
  std::atomic<cudaError_t> broken = cudaSuccess;  // after an error, a GPU runs nothing more
  bool stopped = false;
  bool freezing = false;  // work runs, and the host does not learn of it
  std::map<std::string, std::string> settings;  // that replace the variables
  std::set<std::string> calls;                  // those so far for which there are faults
  int contexts = 0;  // a bit for each device that the process has used
  size_t launches[DEVICES] = {};     // of kernels and copies
  size_t transferred[DEVICES] = {};  // bytes of copies

  Order order;
  std::mt19937 random;
  // The hardware queues of each device and priority. If this is 0, each stream has its own.
  size_t queues = 0;
  // The last work in each of them, by device, priority and number.
  std::map<std::tuple<int, int, size_t>, Mark> queue_ends;
  size_t spins = 0;  // waits for an event that would have kept a core busy

  std::vector<cudaStream_t> streams;  // the first DEVICES are the default streams
  std::set<cudaGraph_t> captures;     // in progress

  // Device addresses are in [arena, arena + ARENA). They are inaccessible, so the host crashes on them. Their bytes are ARENA higher.
  uintptr_t arena;
  size_t arena_used = 0;
  size_t capacity;
  size_t used[DEVICES] = {};
  std::set<ino_t> counted;  // the files of shareable memory that are part of `used`
  Allocations allocations;
  std::deque<Freed> freed;
};

// devices.cpp

State& state();
// Returns the variable SIMULATED_GPU_NAME, or what simulated_set has put in its place.
std::string setting(const std::string& name);
// Returns the calling thread's device.
int current_device();
// Takes the mutex, and creates a context on the thread's device, as most calls of the runtime do.
Lock enter();
// Returns an error, and keeps it for cudaGetLastError.
cudaError_t fail(cudaError_t error);

// order.cpp

// Returns the position after all the work that a stream has now.
Mark end_of(cudaStream_t stream);
bool is_reached(Mark mark);
// Queues or captures work.
cudaError_t put(Lock& lock, cudaStream_t stream, Work work);
cudaError_t wait(Lock& lock, Mark mark);
cudaError_t wait_for_device(Lock& lock, int device);
// Reports whether a mark is reached. If it is not, it will be soon.
cudaError_t poll(Mark mark);

// streams.cpp

// Returns the stream that a handle means on this thread.
cudaStream_t resolve(cudaStream_t stream);

// graphs.cpp

// Makes a capture fail, and returns the error for the call that broke it.
cudaError_t invalidate(cudaGraph_t capture, const char* call, cudaError_t error = cudaErrorStreamCaptureUnsupported);
// Checks a call that CUDA deems potentially unsafe. It fails, and breaks the captures, if their modes and the thread's prohibit it.
cudaError_t check_unsafe(const char* call);

// memory.cpp

// Returns the allocation that contains an address, or null.
const Allocations::value_type* allocation_at(uintptr_t address);
// Reports whether a range lies in an allocation, which may be null.
bool contains(const Allocations::value_type* allocation, uintptr_t address, size_t length);
bool is_on_device(uintptr_t address);
// Reports whether a copy may use a range. Any host memory that is not pinned is taken for valid.
bool can_copy(uintptr_t address, size_t length);
// Returns where the bytes of a device or host address are.
char* bytes_at(uintptr_t address);
// Returns unused device addresses, or 0.
uintptr_t take_addresses(size_t length);
// Discards the bytes of a device range, and makes it fault.
void discard(uintptr_t address, size_t length);
// Releases the freed allocations that no work can use any more.
void release_freed();

// export.cpp

// Returns a new descriptor of the file that holds exactly a range, or -1. A byte can be in only one file.
int exported(Lock& lock, uintptr_t address, size_t length, const std::string& name = "simulated GPU");
// Returns the descriptor that keeps the file of an exported range.
int file_at(uintptr_t address);
// Drops the exports that begin in a range. Their other holders keep the old bytes.
void forget_exports(uintptr_t address, size_t length);

// hip.cpp

bool is_amd();

// links.cpp

bool has_nvlink();
bool has_imex_channel();
// Reports whether the process may not open a device, as in a container that lacks it.
bool is_hidden(int device);
// Returns what the setting FAULTS has for a call, or for the link, on a device. It is empty if there is no fault.
std::string fault_of(const std::string& call, int device);
// Records a call, and returns the error that it is told to have, or 0. A call that is told to hang waits here until the setting changes.
int injected(Lock& lock, const char* call);

// sharing.cpp

// Returns the name for a file of shareable memory. Other processes learn from it what they import.
std::string shareable_name(int device, int handle_types);
ino_t inode_of(int fd);
// Returns the free memory of a device.
size_t free_bytes(int device);

// virtual_memory.cpp

// Returns a new handle for physical memory.
CUmemGenericAllocationHandle add_handle(std::shared_ptr<Physical> physical);
// Returns the memory of a handle, or null.
std::shared_ptr<Physical> physical_of(CUmemGenericAllocationHandle handle);
// Returns the memory that is mapped at an address if it was imported, or null.
const Physical* imported_at(uintptr_t address);
// Reports whether a range of reserved addresses is mapped and accessible.
bool is_mapped(uintptr_t address, size_t length);
// Reports whether all virtual memory that is mapped in a range is marked as capable of RDMA.
bool is_for_rdma(uintptr_t address, size_t length);

}  // namespace gpu
