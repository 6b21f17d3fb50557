// The links between the devices, the faults that tests ask for, and the part of NVML that tells of links.

#include <cstdio>
#include <cstring>
#include <sstream>

#include "gpu.h"

namespace gpu {
namespace {

// No package of the engines has nvml.h.
enum { NVML_SUCCESS, NVML_UNINITIALIZED, NVML_INVALID_ARGUMENT, NVML_NOT_SUPPORTED, NVML_NO_PERMISSION, NVML_NOT_FOUND = 6, NVML_TOO_SMALL = 7 };
enum { NVML_VERSION_MISMATCH = 25 };
enum { P2P_NVLINK = 2 };
enum { P2P_OK, P2P_NOT_SUPPORTED = 5 };
enum { FABRIC_NOT_SUPPORTED, FABRIC_COMPLETED = 3 };

struct FabricInfo {
  unsigned version;
  unsigned char cluster[16];
  int status;
  unsigned clique;
  unsigned char state;
  unsigned health;
};

// A handle points to its device's element, so one that is cut to 32 bits is invalid.
char nvml_devices[DEVICES];
int nvml_users = 0;

// Returns the error with which a call of NVML begins.
int nvml_refusal(Lock& lock, const char* call, std::initializer_list<char*> devices = {}) {
  if (int error = injected(lock, call)) return error;
  for (char* device : devices) {
    if (uintptr_t(device) - uintptr_t(nvml_devices) >= DEVICES) return NVML_INVALID_ARGUMENT;
  }
  return nvml_users ? NVML_SUCCESS : NVML_UNINITIALIZED;
}

int nvml_open(unsigned index, char** device) {
  if (index >= DEVICES) return NVML_NOT_FOUND;
  if (is_hidden(index)) return NVML_NO_PERMISSION;
  *device = nvml_devices + index;
  return NVML_SUCCESS;
}

}  // namespace

bool has_nvlink() { return setting("LINKS") != "none"; }
bool has_imex_channel() { return setting("LINKS") == "fabric"; }
bool is_hidden(int device) { return setting("HIDDEN").find('0' + device) != std::string::npos; }

std::string fault_of(const std::string& call, int device) {
  std::istringstream faults(setting("FAULTS"));
  for (std::string where, what; getline(faults, where, '=') && getline(faults, what, ',');) {
    if (where == call || where == call + "@" + std::to_string(device)) return what;
  }
  return "";
}

// A caller that has kept the GIL keeps it while it hangs.
int injected(Lock& lock, const char* call) {
  state().calls.insert(call);
  state().has_progress.wait(lock, [&] { return fault_of(call, current_device()) != "hang"; });
  return atoi(fault_of(call, current_device()).c_str());
}

}  // namespace gpu

using namespace gpu;

extern "C" {

// Returns the names of the recorded calls, each followed by a space.
const char* simulated_calls() {
  static thread_local std::string names;
  Lock lock(state().mutex);
  names.clear();
  for (const std::string& call : state().calls) names += call + " ";
  return names.c_str();
}

int nvmlInit_v2() {
  Lock lock(state().mutex);
  if (int error = injected(lock, __func__)) return error;
  nvml_users++;
  return NVML_SUCCESS;
}

int nvmlShutdown() {
  Lock lock(state().mutex);
  if (int error = nvml_refusal(lock, __func__)) return error;
  nvml_users--;
  return NVML_SUCCESS;
}

int nvmlDeviceGetCount_v2(unsigned* count) {
  Lock lock(state().mutex);
  *count = DEVICES;
  return nvml_refusal(lock, __func__);
}

int nvmlDeviceGetHandleByIndex_v2(unsigned index, char** device) {
  Lock lock(state().mutex);
  if (int error = nvml_refusal(lock, __func__)) return error;
  return nvml_open(index, device);
}

int nvmlDeviceGetHandleByPciBusId_v2(const char* address, char** device) {
  Lock lock(state().mutex);
  if (int error = nvml_refusal(lock, __func__)) return error;
  unsigned bus;
  return sscanf(address, "0000:%x:00.0", &bus) == 1 ? nvml_open(bus - FIRST_BUS, device) : NVML_INVALID_ARGUMENT;
}

int nvmlDeviceGetUUID(char* device, char* uuid, unsigned length) {
  Lock lock(state().mutex);
  if (int error = nvml_refusal(lock, __func__, {device})) return error;
  unsigned needed = snprintf(uuid, length, "GPU-51301a7e-0000-0000-0000-%012d", int(device - nvml_devices));
  return needed < length ? NVML_SUCCESS : NVML_TOO_SMALL;
}

// Without the variable, the devices are of a kind that has no MIG.
int nvmlDeviceGetMigMode(char* device, unsigned* current, unsigned* pending) {
  Lock lock(state().mutex);
  if (int error = nvml_refusal(lock, __func__, {device})) return error;
  if (setting("MIG").empty()) return NVML_NOT_SUPPORTED;
  *current = *pending = setting("MIG").contains(char('0' + (device - nvml_devices)));
  return NVML_SUCCESS;
}

// Without NVLink the devices still reach each other, by PCIe.
int nvmlDeviceGetP2PStatus(char* one, char* other, int capability, int* status) {
  Lock lock(state().mutex);
  if (int error = nvml_refusal(lock, __func__, {one, other})) return error;
  *status = capability != P2P_NVLINK || has_nvlink() ? P2P_OK : P2P_NOT_SUPPORTED;
  return NVML_SUCCESS;
}

// Devices with NVLink are in a fabric, whether or not the process has an IMEX channel.
int nvmlDeviceGetGpuFabricInfoV(char* device, FabricInfo* info) {
  Lock lock(state().mutex);
  if (int error = nvml_refusal(lock, __func__, {device})) return error;
  if (info->version != (sizeof(FabricInfo) | 2 << 24)) return NVML_VERSION_MISMATCH;
  *info = {info->version, {}, NVML_SUCCESS, 0, FABRIC_NOT_SUPPORTED};
  if (has_nvlink()) *info = {info->version, "simulated rack", NVML_SUCCESS, 1, FABRIC_COMPLETED};
  return NVML_SUCCESS;
}

}  // extern "C"
