/* A stand-in for NVIDIA's management library, with one GPU. It has what `nvidia-ctk cdi generate` calls.
 * Compile it with -DDRIVER='"580.95.05"'. */
#include <stdio.h>
#include <string.h>

enum { SUCCESS = 0, NOT_SUPPORTED = 3 };

struct pci {
  char short_address[16];
  unsigned domain, bus, device, model, vendor;
  char address[32];
};

static int gpu;

static int text(char *to, unsigned size, const char *value) {
  snprintf(to, size, "%s", value);
  return SUCCESS;
}

static int number(unsigned *to, unsigned value) {
  *to = value;
  return SUCCESS;
}

static int handle(void **to) {
  *to = &gpu;
  return SUCCESS;
}

int nvmlInit(void) { return SUCCESS; }
int nvmlInit_v2(void) { return SUCCESS; }
int nvmlInitWithFlags(unsigned flags) { return SUCCESS; }
int nvmlShutdown(void) { return SUCCESS; }
const char *nvmlErrorString(int error) { return "an error of the stand-in"; }

int nvmlSystemGetDriverVersion(char *to, unsigned size) { return text(to, size, DRIVER); }
int nvmlSystemGetCudaDriverVersion(unsigned *to) { return number(to, 13000); }
int nvmlDeviceGetCount_v2(unsigned *to) { return number(to, 1); }
int nvmlDeviceGetHandleByIndex_v2(unsigned index, void **to) { return handle(to); }
int nvmlDeviceGetHandleByUUID(const char *uuid, void **to) { return handle(to); }

int nvmlDeviceGetUUID(void *of, char *to, unsigned size) { return text(to, size, "GPU-11111111-2222-3333-4444-555555555555"); }
int nvmlDeviceGetName(void *of, char *to, unsigned size) { return text(to, size, "NVIDIA GeForce RTX 4090"); }
int nvmlDeviceGetIndex(void *of, unsigned *to) { return number(to, 0); }
int nvmlDeviceGetMinorNumber(void *of, unsigned *to) { return number(to, 0); }
int nvmlDeviceGetMaxMigDeviceCount(void *of, unsigned *to) { return number(to, 0); }
int nvmlDeviceIsMigDeviceHandle(void *of, unsigned *to) { return number(to, 0); }
int nvmlDeviceGetMigMode(void *of, unsigned *now, unsigned *later) { return NOT_SUPPORTED; }
int nvmlDeviceGetAddressingMode(void *of, void *to) { return NOT_SUPPORTED; }

int nvmlDeviceGetPciInfo_v3(void *of, struct pci *to) {
  *to = (struct pci){.short_address = "0000:01:00.0", .bus = 1, .address = "00000000:01:00.0"};
  return SUCCESS;
}
