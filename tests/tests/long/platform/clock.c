/* A preloaded library that sets the wall clock back by the number of days in a file, which may be negative. Unlike libfaketime, it also reaches Go
 * programs that are linked dynamically, which call the vDSO themselves. It applies where GATEHOUSE_CLOCK names the file, and on
 * a host to the binaries in /opt/gatehouse. */
#define _GNU_SOURCE
#include <elf.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int ask_kernel(clockid_t clock, struct timespec *now) { return syscall(SYS_clock_gettime, clock, now); }

static int (*real_clock)(clockid_t, struct timespec *) = ask_kernel;
static const volatile char *days = "+000";

int clock_gettime(clockid_t clock, struct timespec *now) {
    if (real_clock(clock, now) != 0) return ask_kernel(clock, now);
    if (clock == CLOCK_REALTIME) now->tv_sec -= (days[0] == '-' ? -86400L : 86400L) * ((days[1] - '0') * 100 + (days[2] - '0') * 10 + days[3] - '0');
    return 0;
}

time_t time(time_t *result) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    return result ? (*result = now.tv_sec) : now.tv_sec;
}

/* Returns a copy of the vDSO whose symbols lead to the original, except that of clock_gettime. */
static char *redirect(char *vdso) {
    Elf64_Ehdr *header = (Elf64_Ehdr *)vdso;
    Elf64_Shdr *sections = (Elf64_Shdr *)(vdso + header->e_shoff), *table = sections;
    char *copy = memcpy(malloc(header->e_shoff), vdso, header->e_shoff);
    while (table->sh_type != SHT_DYNSYM) table++;
    Elf64_Sym *symbols = (Elf64_Sym *)(copy + table->sh_offset);
    for (size_t i = 0; i < table->sh_size / sizeof *symbols; i++) {
        void *target = vdso + symbols[i].st_value;
        if (strcmp(vdso + sections[table->sh_link].sh_offset + symbols[i].st_name, "__vdso_clock_gettime") == 0) {
            real_clock = target;
            target = clock_gettime;
        }
        symbols[i].st_value = (char *)target - copy;
    }
    return copy;
}

__attribute__((constructor)) static void start(int count, char **arguments) {
    char binary[16] = "", *file = getenv("GATEHOUSE_CLOCK");
    if (readlink("/proc/self/exe", binary, 15) > 0 && strcmp(binary, "/opt/gatehouse/") == 0) file = "/etc/clock";
    int descriptor = file ? open(file, O_RDONLY) : -1;
    if (descriptor < 0) return;
    days = mmap(NULL, 4, PROT_READ, MAP_SHARED, descriptor, 0);
    close(descriptor);
    /* The auxiliary vector follows the environment. */
    char **end = arguments + count + 1;
    while (*end) end++;
    for (Elf64_auxv_t *entry = (Elf64_auxv_t *)(end + 1); entry->a_type != AT_NULL; entry++)
        if (entry->a_type == AT_SYSINFO_EHDR) entry->a_un.a_val = (size_t)redirect((char *)entry->a_un.a_val);
}
